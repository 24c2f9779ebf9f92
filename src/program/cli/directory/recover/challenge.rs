//! A recovery first challenges the survivor's cluster in its backup location (design/identity.md). A return to
//! replaced disks challenges their successor there.
//!
//! Invariant: the recovery goes on only if the other cluster could have answered, unless a person has declared the
//! backups lost. The new cluster then fences it as soon as it reaches the location.

use quorate_backup::{Epochs, Location};
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_cluster::node::Consent;
use quorate_machine::provenance::Replaced;
use quorate_policy::epochs::{Action, Challenger, Decision, Epoch, Purpose, Trail};
use quorate_storage::identity::new_cluster_id;

use super::survivor::Survivor;
use crate::cli::text::output::CliError;
use crate::config;

/// What a person has said about a recovery.
#[derive(Debug, Clone, Default)]
pub(crate) struct Terms {
    pub(crate) consent: Consent,
    /// Whether the backups are lost too, so that a location that fails must not stop the recovery.
    pub(crate) ignores_backups: bool,
}

/// The right to create the new cluster.
pub(super) struct Claim {
    pub(super) cluster_id: String,
    pub(super) replaced: Replaced,
    /// The locations in which it has found epochs.
    pub(super) reached: Vec<String>,
    /// The epoch that makes it the owner, and where.
    epoch: Option<(Epochs, Epoch)>,
}

impl Claim {
    /// Challenges the owner of the survivor's location, and waits. Fails if that cluster answers.
    pub(super) async fn win(survivor: &Survivor, terms: &Terms) -> Result<Self, CliError> {
        let mut claim = Self {
            cluster_id: new_cluster_id(),
            replaced: Replaced::default(),
            reached: Vec::new(),
            epoch: None,
        };
        let Some(location) = survivor.backup_location() else { return Ok(claim) };
        let challenger = Challenger {
            cluster: claim.cluster_id.clone(),
            names: vec![format!("{}:{}", survivor.name, survivor.revision)],
            purpose: Purpose::Recover { lost: survivor.cluster_id.clone() },
            confirmation: terms.consent.confirmation.clone(),
            asks: terms.consent.asks,
            time_ms: SystemClock.wall(),
        };
        let credentials = config::backup_credentials();
        let epochs = Location::open(&location, &credentials).map(|it| Epochs::new(&it, &survivor.root));
        let challenging = async {
            let epochs = epochs?;
            if survivor.replaced_by.is_some() && !terms.ignores_backups {
                check_is_newest(survivor, epochs.location()).await?;
            }
            let (decision, trail) =
                epochs.challenge(&challenger, &survivor.cluster_id, &[], &credentials).await?;
            let lacks_successor = survivor.replaced_by.is_some() && decision.action == Action::Skip;
            if lacks_successor || survivor.knows_epoch_in(&location) && !decision.last.can_answer {
                return Err(CliError::failed(format!(
                    "{location} lacks an epoch that {} has read there. Is it mounted?",
                    survivor.name
                )));
            }
            if decision.is_partly_blind && !terms.ignores_backups {
                return Err(CliError::failed("it has moved to a backup location that cannot be read"));
            }
            Ok((epochs.in_location(&decision.location, &credentials)?, decision, trail))
        };
        let (decision, trail) = match challenging.await {
            Ok((epochs, decision, trail)) => {
                if let Action::Replace(next) = &decision.action {
                    claim.reached = std::iter::once(&location).chain(trail.reached()).cloned().collect();
                    claim.epoch = Some((epochs, next.clone()));
                }
                (decision, trail)
            }
            Err(error) if !terms.ignores_backups => {
                return Err(CliError::failed(format!(
                    "the recovery cannot rule out another cluster: {}. This command needs the servers' access to the \
                     backups. If those are lost too, ignore them as `--help` describes",
                    error.message.trim_end_matches('.')
                )));
            }
            Err(_) => {
                // What the survivor has last read there must do.
                let stored = survivor.replaced_by.as_ref().map(|locations| locations.epoch.clone());
                let trail = Trail::new(
                    &location,
                    stored.unwrap_or_else(|| Epoch::assumed(&survivor.cluster_id)),
                    None,
                );
                (challenger.decide(&trail, None), trail)
            }
        };
        if decision.action == Action::Ask {
            return Err(refusal(&decision, survivor, &challenger));
        }
        claim.replaced.clusters.extend((decision.action != Action::Skip).then_some(decision.last.owner));
        claim.replaced.locations.extend(trail.locations().chain(&survivor.scheduled_to()).cloned());
        Ok(claim)
    }

    /// Makes the new cluster the owner. Fails if an answer, or another challenger, comes first.
    pub(super) async fn complete(&self) -> Result<(), CliError> {
        let Some((epochs, next)) = &self.epoch else { return Ok(()) };
        if epochs.create(next).await?.owner != self.cluster_id {
            let location = epochs.location();
            return Err(CliError::failed(format!(
                "another cluster or site has created epoch {} in {location}",
                next.number
            )));
        }
        Ok(())
    }
}

/// Any replaced server prints a way back, also one that had fallen behind.
async fn check_is_newest(survivor: &Survivor, location: &Location) -> Result<(), CliError> {
    let archived = location.objects_of(&survivor.cluster_id).await?.end().revision;
    if archived > survivor.revision {
        return Err(CliError::failed(format!(
            "the old cluster has backed up revision {archived}, but {} has only {}. Return to another of its servers",
            survivor.name, survivor.revision
        )));
    }
    Ok(())
}

fn refusal(decision: &Decision, survivor: &Survivor, challenger: &Challenger) -> CliError {
    let Decision { location, last, .. } = decision;
    let owner = &last.owner;
    let cause = if challenger.names.iter().any(|name| last.refused.contains(name)) {
        format!("cluster {owner} has answered in {location}, so it has a quorum")
    } else if *owner == survivor.cluster_id {
        "the cluster has continued with another backup location".to_owned()
    } else {
        format!("in {location}, cluster {owner} has replaced this one")
    };
    CliError::failed(format!(
        "{cause}. To lose all its later writes, stop it, and run `quorate recover apply` with --replaces {}. A replaced \
         node also takes {} as the number in QUORATE_RECOVER",
        decision.confirmation(),
        decision.confirmation().number
    ))
}

#[cfg(test)]
mod tests {
    use quorate_policy::epochs::{Locations, Observation, Server, Step};

    use super::*;
    use crate::cli::backups::source;

    const LOST: &str = "0123456789abcdef0123456789abcdef";

    struct Site {
        dir: tempfile::TempDir,
        epochs: Epochs,
    }

    impl Site {
        async fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let epochs = Epochs::new(&source::location(dir.path().to_str().unwrap()).unwrap(), LOST);
            let site = Self { dir, epochs };
            site.answer(LOST).await;
            site
        }

        fn location(&self) -> String {
            self.dir.path().display().to_string()
        }

        /// A server of this cluster creates the epoch that it owes.
        async fn answer(&self, cluster: &str) {
            let seen = Observation {
                location: self.location(),
                last: self.last().await,
                contents: Default::default(),
            };
            let step = Locations::new(cluster, LOST, &seen.location, &[]).decide(&seen, &Server::default());
            let Step::Create(next) = step else { panic!("{step:?}") };
            self.epochs.create(&next).await.unwrap();
        }

        async fn last(&self) -> Epoch {
            self.epochs.last(&Epoch::assumed(LOST)).await.unwrap()
        }

        async fn win(&self, name: &str, terms: &Terms) -> Result<Claim, CliError> {
            let survivor = Survivor {
                name: name.to_owned(),
                cluster_id: LOST.to_owned(),
                root: LOST.to_owned(),
                polled: Some((self.location(), Epoch { can_answer: true, ..Epoch::assumed(LOST) })),
                ..Survivor::default()
            };
            Claim::win(&survivor, terms).await
        }
    }

    #[tokio::test]
    async fn an_answer_after_the_wait_ends_the_recovery() {
        let site = Site::new().await;
        let claim = site.win("S1", &Terms::default()).await.unwrap();
        site.answer(LOST).await;
        assert!(claim.complete().await.is_err());
        assert_eq!(site.last().await.owner, LOST);
    }

    #[tokio::test]
    async fn a_cluster_that_would_answer_in_an_unreadable_location_stops_the_recovery() {
        let site = Site::new().await;
        let left =
            Epoch { number: 2, settled: 2, moved_to: Some("/dev/null".to_owned()), ..site.last().await };
        site.epochs.create(&left).await.unwrap();
        let mut terms = Terms::default();
        terms.consent.confirmation = Some(left.confirmation(&site.location()));
        assert!(site.win("S1", &terms).await.is_err());
        assert!(site.win("S1", &Terms { ignores_backups: true, ..terms }).await.is_ok());
    }

    #[tokio::test]
    async fn a_location_that_has_lost_its_epochs_stops_the_recovery() {
        let site = Site::new().await;
        std::fs::remove_dir_all(&site.dir).unwrap();
        std::fs::create_dir(&site.dir).unwrap();
        let refusal = site.win("S1", &Terms::default()).await.err().unwrap().message;
        assert!(refusal.contains("Is it mounted?"), "{refusal}");
        assert!(site.win("S1", &Terms { ignores_backups: true, ..Terms::default() }).await.is_ok());
    }

    #[tokio::test]
    async fn only_the_same_request_goes_on_after_a_crash_and_only_until_its_cluster_has_run() {
        let (site, terms) = (Site::new().await, Terms::default());
        let first = site.win("S1", &terms).await.unwrap();
        first.complete().await.unwrap();
        assert!(site.win("S2", &terms).await.is_err());
        let second = site.win("S1", &terms).await.unwrap();
        second.complete().await.unwrap();
        assert_eq!(site.last().await.former, [LOST, &first.cluster_id]);
        site.answer(&second.cluster_id).await;
        let refusal = site.win("S1", &terms).await.err().unwrap().message;
        assert!(refusal.contains(&site.last().await.confirmation(&site.location()).to_string()), "{refusal}");
    }
}
