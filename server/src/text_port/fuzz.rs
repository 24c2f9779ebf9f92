//! The fuzz target for the lines of the text port.

use futures_util::FutureExt as _;
use quorate_ports::line::{Input, Message, Reader};
use tokio::io::BufReader;
use tokio::runtime::{Builder, Runtime};

use super::command::TextCommand;

thread_local! {
    /// The reader creates timers, although this input never lets it wait.
    static RUNTIME: Runtime = Builder::new_current_thread().enable_time().build().expect("a runtime");
}

/// Returns whether `input` consists of valid messages.
pub fn run(input: &[u8]) -> bool {
    RUNTIME.with(|runtime| {
        let _entered = runtime.enter();
        let (mut reader, mut input) =
            (Reader::default(), BufReader::with_capacity(1 + input.len() % 50, input));
        loop {
            match reader.next(&mut input).now_or_never().expect("all input has arrived") {
                Ok(Input::Texts(texts)) if texts.iter().all(|text| is_valid(text)) => {}
                last => return matches!(last, Ok(Input::End)),
            }
        }
    })
}

/// Returns a valid input.
pub fn sample() -> Vec<u8> {
    let lines = "\u{feff}<C1, client>\r\n<C1, S1, 8, add -5, request>\n<LFD1, S1, 3, heartbeat>\n\
                 <C1,S1,9,set é, <b>,request><C1,S1,10,minus 1,request>";
    lines.into()
}

fn is_valid(text: &str) -> bool {
    match Message::parse(text) {
        Some(Message::Request(request)) => TextCommand::parse(request.body).is_ok(),
        other => other.is_some(),
    }
}

#[test]
fn the_sample_is_accepted() {
    assert!(run(&sample()));
}
