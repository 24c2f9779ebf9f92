//! The lineage of random histories, compared with what has really happened in them.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use quorate_api::backup::Manifest;

use crate::format::{self, Contents};
use crate::{Ancestry, Credentials, LineageError, Listing, Location, Part, Position, Stored, Takeover};

const GAP: u64 = 1_000_000_000;

#[derive(Debug, Clone)]
enum Step {
    Backup,
    Archive(u64),
    /// All disks are lost. The successor begins at the end, or at an earlier backup.
    Loss {
        back_to: Option<Index>,
    },
    /// Somebody puts the backup of a clone into the location.
    Clone,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        2 => Just(Step::Backup),
        5 => (1..9_u64).prop_map(Step::Archive),
        2 => any::<Option<Index>>().prop_map(|back_to| Step::Loss { back_to }),
        1 => Just(Step::Clone),
    ];
    vec(step, 0..25)
}

struct World {
    listing: Listing,
    /// The running cluster.
    now: Position,
    ancestry: Option<Ancestry>,
    /// The backups of the original and of its successors.
    backups: Vec<Position>,
    /// The ends of the clusters that were lost.
    lost: Vec<Position>,
    time_ms: u64,
}

impl World {
    /// A released build writes neither ancestry nor records, and has no clones.
    fn after(steps: &[Step], is_released: bool) -> Self {
        let mut world = Self {
            listing: Listing::default(),
            now: Position { cluster_id: "8".repeat(12), revision: 1 },
            ancestry: (!is_released).then(Ancestry::default),
            backups: Vec::new(),
            lost: Vec::new(),
            time_ms: 0,
        };
        world.take(&Step::Backup);
        steps.iter().for_each(|step| world.take(step));
        world
    }

    fn take(&mut self, step: &Step) {
        match step {
            Step::Backup => {
                self.backups.push(self.now.clone());
                self.back_up(self.now.clone(), self.ancestry.clone());
            }
            Step::Archive(count) => {
                self.archive(&self.now.clone(), *count);
                self.now.revision += count;
            }
            Step::Loss { back_to } => {
                self.succeed(back_to.map(|index| index.get(&self.backups).clone()));
                self.take(&Step::Backup);
            }
            Step::Clone if self.ancestry.is_some() => {
                let ancestry =
                    Ancestry { parent: Some(self.now.clone()), copy_of: Some(self.now.cluster_id.clone()) };
                self.back_up(self.new_cluster(), Some(ancestry));
            }
            Step::Clone => {}
        }
    }

    /// Its id says nothing about its age.
    fn new_cluster(&self) -> Position {
        let cluster_id = format!("{:012x}", self.time_ms.reverse_bits() >> 16);
        Position { cluster_id, revision: self.listing.highest_revision() + GAP }
    }

    fn succeed(&mut self, back_to: Option<Position>) {
        let successor = self.new_cluster();
        let replaces = std::mem::replace(&mut self.now, successor.clone());
        self.lost.push(replaces.clone());
        if let Some(ancestry) = &mut self.ancestry {
            let at = back_to.as_ref().map(|fork| fork.revision.to_string());
            ancestry.parent = back_to.or(Some(replaces.clone()));
            let takeover = Takeover {
                successor,
                ancestry: ancestry.clone(),
                replaces,
                at,
                keeps_tokens: true,
                time_ms: Some(self.time_ms),
            };
            self.listing.line_mut(&self.now.cluster_id).takeover = Some(takeover);
        }
    }

    fn back_up(&mut self, Position { cluster_id, revision }: Position, ancestry: Option<Ancestry>) {
        self.time_ms += 5_001;
        let manifest = Manifest { cluster_id, revision, time_ms: self.time_ms, ..Manifest::default() };
        let contents = Contents { manifest, cluster_name: None, ancestry, blocks: Vec::new() };
        self.listing
            .add(Stored { location: Location::open("/backup", &Credentials::default()).unwrap(), contents });
    }

    fn archive(&mut self, after: &Position, count: u64) {
        self.time_ms += 5_001;
        let parts = &mut self.listing.line_mut(&after.cluster_id).parts;
        parts.push(Part {
            first: after.revision + 1,
            last: after.revision + count,
            time_ms: self.time_ms,
            bytes: 1,
        });
        parts.sort();
    }

    fn newest(&self) -> Result<Position, LineageError> {
        self.listing.lineage()?.newest()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn only_a_lost_cluster_has_a_successor_and_a_later_write_contests_it(steps in steps(), is_released: bool) {
        let mut world = World::after(&steps, is_released);
        let contested = |world: &World, of: &Position| {
            Vec::from_iter(world.listing.successors_of(&of.cluster_id).into_iter().map(|it| it.is_contested))
        };
        prop_assert!(contested(&world, &world.now).is_empty());
        for lost in world.lost.clone() {
            prop_assert_eq!(contested(&world, &lost), [false]);
            world.archive(&lost, 1);
            prop_assert_eq!(contested(&world, &lost), [true]);
        }
    }

    #[test]
    fn the_last_successor_is_restored_to_its_end(steps in steps(), is_released: bool) {
        let world = World::after(&steps, is_released);
        prop_assert_eq!(world.newest(), Ok(world.now.clone()));
        let chain = world.listing.lineage().unwrap().predecessors;
        prop_assert!(chain.iter().map(|line| &line.id).eq(world.lost.iter().rev().map(|end| &end.cluster_id)));
    }

    #[test]
    fn missing_objects_never_give_a_state_that_is_older_than_the_last_part(
        steps in steps(), is_released: bool, missing in vec(prop::bool::weighted(0.3), 64),
    ) {
        let mut world = World::after(&steps, is_released);
        let mut missing = missing.into_iter();
        for end in world.lost.iter().chain([&world.now]) {
            let line = world.listing.line_mut(&end.cluster_id);
            line.backups.retain(|_| missing.next() != Some(true));
            line.parts.retain(|_| missing.next() != Some(true));
        }
        world.take(&Step::Archive(1));
        let line = world.listing.line(&world.now.cluster_id).unwrap();
        let is_archived = |revision| line.parts.iter().any(|part| (part.first..=part.last).contains(&revision));
        let reaches_end = |backup: &&Stored| (backup.manifest().revision + 1..=world.now.revision).all(is_archived);
        let bases = line.backups.iter().filter(reaches_end).count();
        prop_assert_eq!(line.bases(world.now.revision).len(), bases);
        prop_assert_eq!(world.newest().ok(), (bases > 0).then(|| world.now.clone()));
    }

    #[test]
    fn a_cluster_that_writes_after_its_successor_needs_a_person(steps in steps(), is_released: bool, alive: Index) {
        let mut world = World::after(&steps, is_released);
        world.take(&Step::Loss { back_to: None });
        world.archive(&alive.get(&world.lost).clone(), 1);
        prop_assert!(matches!(world.newest(), Err(LineageError::Rivals(_))));
    }

    #[test]
    fn an_exact_copy_that_archives_needs_a_person(steps in steps(), count in 1..=9_u64) {
        let mut world = World::after(&steps, false);
        let copied = world.now.clone();
        world.take(&Step::Archive(9));
        world.archive(&copied, count);
        let is_diverged = matches!(world.newest(), Err(LineageError::Diverged { .. }));
        prop_assert!(is_diverged);
    }

    #[test]
    fn a_rewind_holds_before_its_first_backup(steps in steps(), back_to: Index) {
        let mut world = World::after(&steps, false);
        let fork = back_to.get(&world.backups).clone();
        world.succeed(Some(fork.clone()));
        prop_assert!(world.listing.has_used(&fork.revision.to_string()));
        prop_assert_eq!(world.listing.highest_revision(), world.now.revision);
        prop_assert_eq!(world.newest(), Ok(fork));
    }
}

/// Other builds must be able to read the record.
#[test]
fn the_fields_of_a_takeover_never_change() {
    let stored = serde_json::json!({
        "successor": {"cluster_id": "c", "revision": 3},
        "ancestry": {"parent": {"cluster_id": "a", "revision": 1}, "copy_of": "o"},
        "replaces": {"cluster_id": "b", "revision": 2},
        "at": "revision 1",
        "keeps_tokens": true,
    });
    let takeover: Takeover = format::decode(format::encode(&stored).unwrap().as_bytes()).unwrap();
    assert_eq!(serde_json::json!(takeover), stored);
}

#[test]
fn discarded_revisions_do_not_contest_a_successor_without_a_record() {
    let mut world = World::after(&[Step::Archive(5)], false);
    let old = world.now.clone();
    let ancestry = Ancestry { parent: Some(world.backups[0].clone()), copy_of: None };
    world.back_up(world.new_cluster(), Some(ancestry));
    assert!(!world.listing.successors_of(&old.cluster_id)[0].is_contested);
    world.archive(&old, 1);
    assert!(world.listing.successors_of(&old.cluster_id)[0].is_contested);
}
