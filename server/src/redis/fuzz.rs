//! The fuzz target for the requests of the Redis port.

use super::request::{ProtocolError, RequestReader, TooLarge};

type Requests = Vec<Result<Vec<Vec<u8>>, TooLarge>>;

/// Returns whether `input` consists of commands. The result must not depend on how the input arrives.
pub fn run(input: &[u8]) -> bool {
    let whole = read([input]);
    assert_eq!(whole, read(input.chunks(1 + input.len() % 7)));
    let (requests, error) = whole;
    let commands = requests.iter().flatten().filter(|words| is_command(words)).count();
    error.is_none() && commands == requests.len()
}

/// Returns a valid input.
pub fn sample() -> Vec<u8> {
    let array = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2\r\n12\r\n";
    let lines = "SET \"b\\x41\" 'c d' NX GET PX 5\r\nINCRBYFLOAT a 1.5e3\nSCAN 0 MATCH a* COUNT 5\n\
                 GETRANGE a 0 -1\nEXPIRE a 7 GT\nCOPY a b DB 1 REPLACE\nGETEX a EXAT 9\nMSET a 1 b 2\n";
    [array, lines].concat().into_bytes()
}

fn read<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> (Requests, Option<ProtocolError>) {
    let (mut reader, mut requests) = (RequestReader::new(), Vec::new());
    for piece in pieces {
        reader.input().extend_from_slice(piece);
        while let Some(request) = reader.next().transpose() {
            match request {
                Ok(words) => requests.push(words.map(|words| words.into_iter().map(Vec::from).collect())),
                Err(error) => return (requests, Some(error)),
            }
        }
        reader.reclaim();
    }
    (requests, None)
}

fn is_command(words: &[Vec<u8>]) -> bool {
    let words = Vec::from_iter(words.iter().map(Vec::as_slice));
    quorate_redis::find(&words).is_ok_and(|command| command.parse(0, &words).is_ok())
}

#[test]
fn the_sample_is_accepted() {
    assert!(run(&sample()));
}
