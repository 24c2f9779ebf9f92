//! Runs the fuzz target that `FUZZ_TARGET` names. The targets are beside their parsers, in `fuzz.rs`.

#![no_main]

use std::path::Path;
use std::sync::LazyLock;

struct Target {
    run: fn(&[u8]) -> bool,
    samples: Vec<Vec<u8>>,
}

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    use quorate_backup::{fuzz as backup, fuzz_archive as archive};
    use quorate_cluster::transport::fuzz as frames;
    use quorate_machine::delta::fuzz as deltas;
    use quorate_program::cli::fuzz_import as import;
    use quorate_server::{fuzz_redis as redis, fuzz_text as text};
    use quorate_storage::{log::fuzz as log, snapshot::fuzz as snapshot};

    match std::env::var("FUZZ_TARGET").unwrap_or_default().as_str() {
        "archive" => Target { run: archive::run, samples: vec![archive::sample()] },
        "backup" => Target { run: backup::run, samples: vec![backup::sample()] },
        "deltas" => Target { run: deltas::run, samples: vec![deltas::sample()] },
        "frames" => Target { run: frames::run, samples: frames::samples() },
        "import" => Target { run: import::run, samples: import::samples() },
        "log" => Target { run: log::run, samples: vec![log::sample()] },
        "redis" => Target { run: redis::run, samples: vec![redis::sample()] },
        "snapshot" => Target { run: snapshot::run, samples: vec![snapshot::sample()] },
        "text" => Target { run: text::run, samples: vec![text::sample()] },
        other => panic!("FUZZ_TARGET is {other:?}, which is no target"),
    }
});

fn add_samples(corpus: &Path) {
    for (number, sample) in TARGET.samples.iter().enumerate() {
        std::fs::write(corpus.join(format!("sample-{number}")), sample).expect("a directory for the corpus");
    }
}

libfuzzer_sys::fuzz_target!(
    init: add_samples(Path::new("corpus")),
    |input: &[u8]| {
        (TARGET.run)(input);
    }
);
