//! Tests of outlets whose pipe or file accepts nothing.

use std::fs::OpenOptions;
use std::io::{PipeReader, Write as _, pipe};
use std::path::Path;
use std::process::Command;

use super::*;

const PATIENCE: Duration = Duration::from_secs(20);
const SOON: Duration = Duration::from_millis(100);

fn line(n: usize) -> Vec<u8> {
    format!("line {n}\n").into_bytes()
}

/// Reads until the text contains `end`.
fn read_to(reader: &mut impl io::Read, end: &str) -> String {
    let (mut text, mut buffer) = (String::new(), vec![0; 64 << 10]);
    while !text.contains(end) {
        let count = reader.read(&mut buffer).unwrap();
        assert!(count > 0, "it ended before {end:?}: {text}");
        text.push_str(std::str::from_utf8(&buffer[..count]).unwrap());
    }
    text
}

/// An outlet on a pipe that is already full.
fn stuck() -> (Outlet, PipeReader) {
    let (reader, mut writer) = pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while writer.write_all(b"...").is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    (Outlet::new(Target::File(writer.into())), reader)
}

#[test]
fn no_token_reaches_the_log() {
    let (mut reader, writer) = pipe().unwrap();
    let token = quorate_tls::Secret::new().unwrap().to_token();
    Outlet::new(Target::File(writer.into()))
        .write(format!("backup to=/tmp/{} failed\n", *token).into_bytes());
    assert_eq!(read_to(&mut reader, "\n"), "backup to=/tmp/q1.[redacted] failed\n");
}

#[test]
fn a_stuck_stream_blocks_no_writer_and_lost_lines_are_reported_where_they_are_missing() {
    let (outlet, mut reader) = stuck();
    let deadline = Instant::now() + PATIENCE;
    outlet.write(line(0));
    while !outlet.0.queue.lock().writing {
        assert!(Instant::now() < deadline, "the thread does not write");
        std::thread::sleep(Duration::from_millis(1));
    }
    (1..2 * MAX_LINES).for_each(|n| outlet.write(line(n)));
    assert!(!outlet.flush(SOON), "nothing has read the pipe yet");
    // The thread holds one line, and the queue is full.
    let kept = MAX_LINES + 1;
    assert_eq!(outlet.lost() as usize, 2 * MAX_LINES - kept);
    let text = read_to(&mut reader, "were lost");
    let lost = outlet.lost();
    let report = format!("line {}\n", kept - 1);
    let (before, gap) = text.split_once(&report).unwrap();
    assert!(
        before.contains("line 1\n") && gap.contains(&format!(" WARN quorate: {lost} log lines were lost"))
    );
    outlet.write(line(7));
    assert!(outlet.flush(PATIENCE));
    assert!(!read_to(&mut reader, "line 7\n").contains("were lost"), "it is reported once");
    assert_eq!(outlet.lost(), lost);
}

#[test]
fn the_size_of_the_queue_is_bounded_too() {
    let (outlet, _reader) = stuck();
    (0..10).for_each(|_| outlet.write(vec![b'x'; MAX_BYTES / 2]));
    assert!((7..=8).contains(&outlet.lost()), "{}", outlet.lost());
}

#[test]
fn lines_that_a_closed_stream_lost_are_reported_when_it_has_a_reader_again() {
    let dir = tempfile::tempdir().unwrap();
    let fifo = dir.path().join("fifo");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let reader = |fifo: &Path| OpenOptions::new().read(true).write(true).open(fifo).unwrap();
    let first = reader(&fifo);
    let outlet = Outlet::new(Target::File(OpenOptions::new().write(true).open(&fifo).unwrap().into()));
    drop(first);
    for n in 0..3 {
        outlet.write(line(n));
    }
    assert!(outlet.flush(PATIENCE), "a lost line does not stay in the queue");
    assert_eq!(outlet.lost(), 3);
    // The report comes without a new line.
    let text = read_to(&mut reader(&fifo), "\n");
    assert!(text.contains("3 log lines were lost cause=\"Broken pipe"), "{text}");
}

#[test]
fn lines_for_a_full_disk_are_counted_as_lost() {
    let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
    let outlet = Outlet::new(Target::File(full.into()));
    (0..10).for_each(|n| outlet.write(line(n)));
    assert!(outlet.flush(PATIENCE));
    assert_eq!(outlet.lost(), 10);
}

/// On a full disk, only a part of a line may have been written.
#[test]
fn after_a_torn_line_the_next_one_starts_on_a_new_line() {
    let (mut reader, writer) = pipe().unwrap();
    let mut torn = true;
    write_whole(writer.as_fd(), b"whole\n", &mut torn).unwrap();
    write_whole(writer.as_fd(), b"another\n", &mut torn).unwrap();
    drop(writer);
    let text = io::read_to_string(&mut reader).unwrap();
    assert_eq!((text.as_str(), torn), ("\nwhole\nanother\n", false));
}

#[test]
fn a_stream_that_another_process_made_non_blocking_loses_no_lines() {
    let (mut reader, writer) = pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    let outlet = Outlet::new(Target::File(writer.into()));
    let long = vec![b'y'; 256 << 10];
    outlet.write([long.as_slice(), b"\n"].concat());
    assert!(!outlet.flush(SOON));
    assert_eq!(read_to(&mut reader, "\n").len(), long.len() + 1);
    assert_eq!(outlet.lost(), 0);
}
