//! Tests of the reader. `PROPTEST_CASES` and `PROPTEST_RNG_SEED` turn the properties into a fuzzer.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::*;

/// Limits that short inputs exceed.
const SMALL: Limits = Limits { word: 12, request: 48, words: 4 };

type Owned = Result<Vec<Vec<u8>>, TooLarge>;

/// Feeds the pieces one after the other, and returns all requests up to the first error.
fn read_within<'a>(
    limits: Limits,
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> (Vec<Owned>, Option<ProtocolError>) {
    let (mut reader, mut requests) = (RequestReader { limits, ..RequestReader::new() }, Vec::new());
    for piece in pieces {
        reader.input().extend_from_slice(piece);
        loop {
            match reader.next() {
                Ok(Some(request)) => {
                    requests.push(request.map(|words| words.into_iter().map(<[u8]>::to_vec).collect()));
                }
                Ok(None) => break,
                Err(error) => return (requests, Some(error)),
            }
        }
        reader.reclaim();
        let most = match (reader.is_skipping(), reader.missing) {
            (true, _) => MAX_LENGTH_LINE,
            (false, 0) => MAX_LINE,
            (false, _) => limits.request + 2 + MAX_LENGTH_LINE,
        };
        assert!(reader.input.len() <= reader.expected() && reader.expected() <= most);
        assert!(reader.words.len() <= limits.words || reader.missing == 0);
    }
    (requests, None)
}

fn read(input: &[u8]) -> (Vec<Owned>, Option<ProtocolError>) {
    read_within(LIMITS, input.chunks(64 << 10))
}

fn words(text: &str) -> Vec<Vec<u8>> {
    text.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Encodes a request, and returns what the reader has to make of it.
fn array(words: Vec<Vec<u8>>, limits: Limits) -> (Vec<u8>, Owned) {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    let mut exceeded = (words.len() > limits.words).then_some(TooLarge::Words);
    for word in &words {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        exceeded = exceeded
            .or((word.len() > limits.word).then_some(TooLarge::Word(word.len())))
            .or((bytes.len() > limits.request).then_some(TooLarge::Request));
        bytes.extend_from_slice(b"\r\n");
    }
    (bytes, exceeded.map_or(Ok(words), Err))
}

#[test]
fn arrays_and_lines_are_requests() {
    let input =
        b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n\xef\xbb\xbfPING\r\n\r\n*0\r\n*-1\r\n  get  b \n*1\r\n$0\r\n\r\n";
    let expected = [words("GET a"), words("PING"), words("get b"), vec![Vec::new()]];
    assert_eq!(read(input), (expected.map(Ok).to_vec(), None));
    let (quoted, _) = read(b"set 'a b' \"c\\x41\\n\\\"\" 'it\\'s' \"\"\r\n");
    let expected = [&b"set"[..], b"a b", b"cA\n\"", b"it's", b""].map(<[u8]>::to_vec).to_vec();
    assert_eq!(quoted, [Ok(expected)]);
}

#[test]
fn a_request_above_a_limit_is_skipped() {
    for (lengths, exceeded) in [
        (vec![3, LIMITS.word], None),
        (vec![3, LIMITS.word + 1, 2], Some(TooLarge::Word(LIMITS.word + 1))),
        (vec![LIMITS.word; LIMITS.request / LIMITS.word], Some(TooLarge::Request)),
        (vec![1; LIMITS.words], None),
        (vec![1; LIMITS.words + 1], Some(TooLarge::Words)),
    ] {
        let (input, _) = array(lengths.into_iter().map(|length| vec![b'*'; length]).collect(), LIMITS);
        let (requests, error) = read(&[&input[..], b"PING\n"].concat());
        assert_eq!((requests[0].as_ref().err(), error), (exceeded.as_ref(), None));
        assert_eq!(requests[1..], [Ok(words("PING"))]);
    }
}

#[test]
fn only_commands_that_run_in_steps_exceed_the_ordinary_limits() {
    for (name, keys, length, expected) in [
        ("unlink", MAX_WORDS + 1, 1, Ok(MAX_WORDS + 2)),
        ("DEL", 31, LIMITS.word, Ok(32)),
        ("DEL", 32, LIMITS.word, Err(TooLarge::Bulk)),
        ("MGET", MAX_BULK_KEYS + 1, 0, Err(TooLarge::Bulk)),
        ("MSET", MAX_WORDS, 1, Err(TooLarge::Words)),
    ] {
        let key = format!("${length}\r\n{}\r\n", "k".repeat(length));
        let request = format!("*{}\r\n${}\r\n{name}\r\n{}", keys + 1, name.len(), key.repeat(keys));
        let mut reader = RequestReader::new();
        reader.input().extend_from_slice(&request.as_bytes()[..request.len() - 1]);
        assert_eq!(reader.next(), Ok(None));
        reader.reclaim();
        assert_eq!(reader.is_bulk(), expected.is_ok(), "{name}");
        reader.input().push(b'\n');
        assert_eq!(reader.next().unwrap().unwrap().map(|words| words.len()), expected);
        reader.reclaim();
        assert!(!reader.is_bulk() && reader.words.capacity() <= MAX_WORDS);
    }
}

#[test]
fn malformed_input_is_an_error() {
    use ProtocolError::*;
    let long = [b'x'; MAX_LINE + 1];
    let nested = b"*1\r\n".repeat(100_000);
    let cases: [(&[u8], ProtocolError); 16] = [
        (b"*1\r\n*1\r\n", Unexpected { wanted: b'$', found: b'*' }),
        (&nested, Unexpected { wanted: b'$', found: b'*' }),
        (b"*1\r\n$3\r\nabcd\r\n", Unexpected { wanted: b'\r', found: b'd' }),
        (b"*1\r\n$-1\r\n", BadLength),
        (b"*+1\r\n", BadLength),
        (b"*\r\n", BadLength),
        (b"*11111111111111111111111111111111111", BadLength),
        (b"*99999999999999999999\r\n", BadLength),
        (b"*536870913\r\n", BadLength),
        (b"*1\r\n$536870913\r\n", BadLength),
        (b"set \"a\r\n", Quotes),
        (b"set 'a'b\r\n", Quotes),
        (&long, LongLine),
        (b"\xff\xfeG\0E\0T\0\n\0", Utf16),
        (b"POST / HTTP/1.1\r\n", Http),
        (b"Host: 127.0.0.1\r\n", Http),
    ];
    for (input, error) in cases {
        let (_, found) = read(input);
        assert_eq!(found, Some(error), "{}", input[..input.len().min(40)].escape_ascii());
    }
}

fn request() -> impl Strategy<Value = (Vec<u8>, Owned)> {
    let byte = prop_oneof![any::<u8>(), select(&b"\r\n*$"[..])];
    vec(vec(byte, 0..15), 1..6).prop_map(|words| array(words, SMALL))
}

/// Input that resembles the protocol, so that it gets far into the reader.
fn input() -> impl Strategy<Value = Vec<u8>> {
    let damaged = (request(), any::<Index>(), any::<u8>()).prop_map(|((mut bytes, _), place, byte)| {
        *place.get_mut(&mut bytes) = byte;
        bytes
    });
    let piece = prop_oneof![
        4 => request().prop_map(|(bytes, _)| bytes),
        2 => damaged,
        1 => Just(b"$1\r\n".to_vec()),
        1 => Just(b"\r\n".to_vec()),
        1 => vec(select(&b"ax4 \"'\\"[..]), 0..12).prop_map(|line| [&line[..], b"\n"].concat()),
        1 => (select(&['*', '$'][..]), -2..40).prop_map(|(kind, length)| format!("{kind}{length}\r\n").into_bytes()),
        1 => vec(any::<u8>(), 0..6),
    ];
    vec(piece, 0..8).prop_map(|pieces| pieces.concat())
}

/// 2,000 cases from a fixed seed, unless the environment says otherwise.
fn config() -> ProptestConfig {
    let mut config = ProptestConfig::default();
    if std::env::var_os("PROPTEST_CASES").is_none() {
        (config.cases, config.rng_seed) = (2_000, RngSeed::Fixed(1));
    }
    config
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn requests_do_not_depend_on_how_the_input_is_cut(input in input(), size in 1usize..30) {
        prop_assert_eq!(read_within(SMALL, [&input[..]]), read_within(SMALL, input.chunks(size)));
    }

    #[test]
    fn every_array_is_read_as_it_was_written_or_skipped(requests in vec(request(), 0..5), size in 1usize..30) {
        let (input, expected): (Vec<_>, Vec<_>) = requests.into_iter().unzip();
        prop_assert_eq!(read_within(SMALL, input.concat().chunks(size)), (expected, None));
    }
}
