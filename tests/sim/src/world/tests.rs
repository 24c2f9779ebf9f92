//! The world's own promises. Each test has its own thread, and so its own world.

use std::cell::{Cell, RefCell};
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use quorate_cluster::transport::Listen as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::sleep;

use super::net::{self, Listener};
use super::{Host, Process, begin, now, step};

const MS: Duration = Duration::from_millis(1);

/// Runs `test` in a new world with two hosts.
fn world(test: impl FnOnce(Host, Host) + Send + 'static) {
    let run = std::thread::spawn(|| {
        begin(1, 0);
        Host::new("idle").spawn("idle", std::future::pending());
        test(Host::new("A"), Host::new("B"));
    });
    run.join().expect("the test passes");
}

fn pass(millis: u32) {
    let end = now() + millis * MS;
    while now() < end {
        step();
    }
}

/// Starts a process that reads one connection to its end. Returns what it has read so far.
fn sink(host: Host) -> (Process, Rc<RefCell<Vec<u8>>>) {
    let received = Rc::new(RefCell::new(Vec::new()));
    let all = Rc::clone(&received);
    let process = host.spawn("sink", async move {
        let mut listener = Listener::bind(1).expect("a free port");
        let (mut stream, _) = listener.accept().await.expect("a connection");
        while let Ok(byte) = stream.read_u8().await {
            all.borrow_mut().push(byte);
        }
    });
    (process, received)
}

/// Starts a process that sends 0 to 199 to B, one number every 10 ms. Returns its error.
fn source(host: Host) -> (Process, Rc<Cell<Option<ErrorKind>>>) {
    let error = Rc::new(Cell::new(None));
    let seen = Rc::clone(&error);
    let send = async {
        let mut stream = net::connect("b:1").await?;
        for number in 0..200 {
            stream.write_u8(number).await?;
            sleep(10 * MS).await;
        }
        std::io::Result::Ok(())
    };
    (host.spawn("source", async move { seen.set(send.await.err().map(|error| error.kind())) }), error)
}

#[test]
fn a_partition_leaves_no_hole_in_a_stream() {
    world(|a, b| {
        net::set_latency(30);
        let ((_, received), _) = (sink(b), source(a));
        pass(500);
        net::change_link(a, b, |link| link.cut = true);
        let before = received.borrow().len();
        pass(1_000);
        assert!(before > 0 && received.borrow().len() == before);
        net::change_link(a, b, |link| link.cut = false);
        pass(4_000);
        assert_eq!(*received.borrow(), (0..200).collect::<Vec<u8>>());
    });
}

#[test]
fn a_paused_process_does_nothing_and_then_catches_up() {
    world(|a, b| {
        let ((process, received), _) = (sink(b), source(a));
        pass(1);
        process.pause();
        pass(4_000);
        assert!(received.borrow().is_empty());
        process.resume();
        pass(1);
        assert_eq!(received.borrow().len(), 200);
    });
}

#[test]
fn a_peer_notices_a_kill_at_once_and_a_power_cut_after_the_reboot() {
    world(|a, b| {
        let ((process, _), (_, error)) = (sink(b), source(a));
        pass(100);
        process.kill();
        pass(50);
        assert_eq!(error.get(), Some(ErrorKind::BrokenPipe));

        let (_, (_, error)) = (sink(b), source(a));
        pass(100);
        b.power_off();
        pass(500);
        assert_eq!(error.get(), None);
        b.power_on();
        pass(1_000);
        assert_eq!(error.get(), Some(ErrorKind::BrokenPipe));

        let (_, error) = source(a);
        pass(10);
        assert_eq!(error.get(), Some(ErrorKind::ConnectionRefused));
    });
}

#[test]
fn all_clocks_of_a_process_drift_and_only_its_wall_clock_jumps() {
    world(|a, _| {
        a.set_clock_rate(2.0);
        let measured = Rc::new(Cell::new(None));
        let result = Rc::clone(&measured);
        a.spawn("timer", async move {
            let (monotonic, wall) = (Instant::now(), SystemTime::now());
            sleep(1_000 * MS).await;
            result.set(Some((now(), monotonic.elapsed(), wall.elapsed().expect("a later time"))));
        });
        pass(100);
        a.jump_clock(60_000);
        pass(500);
        let (true_time, monotonic, wall) = measured.get().expect("the timer has fired");
        assert!((500 * MS..=508 * MS).contains(&true_time), "{true_time:?}");
        assert_eq!((monotonic, wall), (2 * true_time, 2 * true_time + 60_000 * MS));
    });
}
