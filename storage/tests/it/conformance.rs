//! Runs openraft's storage test suite on the delta log and the state machine.

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use quorate_machine::Registry;
use quorate_storage::log::{DeltaLog, LogMark, LogOptions};
use quorate_storage::medium::Medium;
use quorate_storage::raft_types::TypeConfig;
use quorate_storage::simulated::SimDisk;
use quorate_storage::state_machine::{Flushed, State, StateMachine};
use tempfile::TempDir;

/// Creates a new directory on a new medium for each test.
struct Builder(fn() -> Medium);

impl StoreBuilder<TypeConfig, DeltaLog, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, DeltaLog, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let medium = self.0();
        medium.fs.create_dir_all(&dir.path().join("state-1")).unwrap();
        medium.fs.symlink("state-1".as_ref(), &dir.path().join("state")).unwrap();
        let (log, torn) = medium.open_log(dir.path(), &LogOptions::default(), &LogMark::default()).unwrap();
        assert!(torn.is_empty());
        let flushed = Flushed::open(&medium, dir.path()).unwrap();
        let state = State::new(dir.path(), Registry::new(), log.clone(), flushed).unwrap();
        Ok((dir, log, StateMachine::new(state)))
    }
}

/// Without optimisation, the suite's futures do not fit on the stack of a test thread.
const STACK: usize = 64 << 20;

fn test_all(medium: fn() -> Medium) {
    let suite = std::thread::Builder::new().stack_size(STACK).spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(Suite::test_all(Builder(medium)))
    });
    suite.unwrap().join().unwrap().unwrap();
}

#[test]
fn openrafts_test_suite_passes_with_files() {
    test_all(Medium::default);
}

#[test]
fn openrafts_test_suite_passes_on_a_simulated_disk() {
    test_all(|| SimDisk::new(1).boot());
}
