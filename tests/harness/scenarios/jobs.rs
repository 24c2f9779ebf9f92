//! A worker dies at step 40 of a job with 100 steps, and another one does the remaining 60.
//!
//! A phase of a resize lasts until all workers have acknowledged it. So the scenario joins as the
//! worker `holder`, and holds the phase until a new primary has confirmed it.

use quorate_client::{Client, RingView};
use quorate_harness::{Cluster, Process, Signal, ensure, ok, step, until};
use quorate_services::jobs::Phase;
use serde_json::{Value, json};

use crate::common::{bare, compare_replicas, read};

const PHASES: [Phase; 3] = [Phase::Announce, Phase::Synchronise, Phase::Resume];

/// Does the remaining steps of a job, and logs each in the file $0. Hangs at the step $1.
const COUNT: &str = r#"
last=$(tail -n 1 "$QUORATE_PROGRESS" 2>/dev/null || echo 0)
for step in $(seq $((last + 1)) 100); do
    echo "$QUORATE_JOB $step" >>"$0"
    echo "$step" >>"$QUORATE_PROGRESS"
    [ "$step" != "$1" ] || exec sleep 600
done
echo "attempt $QUORATE_ATTEMPT did $((100 - last)) steps""#;

pub(crate) async fn run() {
    step!("Start three servers");
    let cluster = &Cluster::with(bare(3)).await;
    let client = &cluster.client().build().expect("a client");
    ok!("all servers vote; the primary is {}", cluster.primary().await);
    let mut queues = PHASES.map(|phase| Queue { cluster, client, name: phase.name(), jobs: Vec::new() });
    let mut survivors = Vec::new();
    for (queue, phase) in queues.iter_mut().zip(PHASES) {
        step!("Kill a worker and the primary in phase {}, {}", u8::from(phase), phase.name());
        survivors.push(queue.interrupt_resize(phase).await);
    }
    step!("Check that every job is done");
    for queue in queues {
        queue.check().await;
    }
    compare_replicas(cluster).await;
}

struct Queue<'a> {
    cluster: &'a Cluster,
    client: &'a Client,
    name: &'static str,
    jobs: Vec<u64>,
}

impl Queue<'_> {
    /// Kills a worker and the primary in the phase `fatal`. Returns the worker that survives.
    async fn interrupt_resize(&mut self, fatal: Phase) -> Process {
        let victim = self.work("victim", "6s", "40");
        self.submit('a').await;
        self.until_ring(|ring| ring.workers.iter().any(|worker| worker.progress == "40")).await;
        let join = json!({"queue": self.name, "worker": "holder", "lease_ms": 3_600_000});
        let holder = &self.send("join", join).await["member"];
        // Phase 1 does not wait for a new worker.
        for phase in [Phase::Synchronise, Phase::Resume] {
            let epoch = self.waits_for(phase, &["holder"]).await;
            self.send("acknowledge", json!({"member": holder, "epoch": epoch, "phase": phase})).await;
        }
        for key in 'a'..='h' {
            self.submit(key).await;
        }
        ok!("'victim' is at step 40 of job {}; {} more jobs wait", self.jobs[0], self.jobs.len() - 1);

        let pause_before = |next| (next == fatal).then(|| victim.signal(Signal::STOP));
        pause_before(Phase::Announce);
        let survivor = self.work("survivor", "60s", "never");
        for &[phase, next] in PHASES.array_windows().take_while(|[phase, _]| *phase != fatal) {
            let epoch = self.waits_for(phase, &["holder"]).await;
            pause_before(next);
            self.send("acknowledge", json!({"member": holder, "epoch": epoch, "phase": phase})).await;
        }
        let epoch = self.waits_for(fatal, &["holder", "victim"]).await;
        ok!("'survivor' has joined; resize {epoch} waits for 'victim'");

        let primary = self.cluster.primary().await;
        victim.kill9();
        self.cluster.kill9(&primary);
        let ring = self.until_ring(|_| true).await;
        assert_eq!((ring.epoch, ring.phase), (epoch, fatal), "the new primary does not continue the resize");
        ok!("killed 'victim' and {primary}; {} leads, in the same phase", self.cluster.primary().await);
        self.cluster.restart(&primary).await;
        self.send("leave", json!({"member": holder})).await;
        survivor
    }

    async fn check(&self) {
        let Self { cluster, client, name, jobs } = self;
        let done = async || client.jobs().queue(name).await.expect("a reply").expect("a queue").jobs.done;
        cluster.until("all jobs are done", async || ensure(done().await == jobs.len() as u64, name)).await;
        self.until_ring(|ring| ring.phase == Phase::Normal && ring.workers.len() == 1).await;
        let log = read(cluster, name);
        for job in jobs {
            let steps: Vec<_> =
                log.lines().filter_map(|line| line.strip_prefix(&format!("{job} "))).collect();
            assert_eq!(steps, Vec::from_iter((1..=100).map(|step| step.to_string())), "job {job}");
        }
        ok!("{name}: the resize is complete; all {} jobs are done, each step once", jobs.len());
        let result = cluster.soon(&format!("jobs result {}", jobs[0])).await.says("attempt 2 did 60 steps");
        ok!("{name}: job {} was killed at 40 of 100; {}", jobs[0], result.stdout.trim());
    }

    fn work(&self, name: &str, lease: &str, hang_at: &str) -> Process {
        let mut command = self.cluster.command(&["jobs", "work", "--queue", self.name, "--name", name]);
        command.args(["--lease", lease, "--", "sh", "-c", COUNT, self.name, hang_at]);
        command.env("TMPDIR", self.cluster.dir());
        Process::spawn(name, command)
    }

    async fn submit(&mut self, key: char) {
        let line = format!("jobs submit --queue {} --key {key} count", self.name);
        self.jobs.push(self.cluster.cli(&line).await.expect(0).parse());
    }

    async fn send(&self, command: &str, body: Value) -> Value {
        self.client.command("jobs", command, &body).await.expect(command).data
    }

    /// Waits until the phase lacks just the acknowledgements of these workers. Returns the epoch.
    async fn waits_for(&self, phase: Phase, names: &[&str]) -> u64 {
        let asks = |ring: &RingView| ring.workers.iter().filter(|w| w.asked).map(|w| &w.name).eq(names);
        self.until_ring(|ring| ring.phase == phase && asks(ring)).await.epoch
    }

    async fn until_ring(&self, is_expected: impl Fn(&RingView) -> bool) -> RingView {
        until("the ring advances", async || {
            let ring = self.client.jobs().ring(self.name).await.map_err(|error| error.to_string())?.data;
            ensure(is_expected(&ring), &ring).map(|()| ring)
        })
        .await
    }
}
