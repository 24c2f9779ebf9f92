//! Tests a location with a small object, before anybody relies on it.

use std::io::{self, ErrorKind};

use bytes::Bytes;

use crate::error::BackupError;
use crate::location::Location;

const CONTENT: Bytes = Bytes::from_static(b"probe");

fn name_of(id: u64) -> String {
    format!("probe-{id}")
}

impl Location {
    /// Checks that this process can write, read and list objects here. `id` must be unique. The test
    /// object stays if the process may not delete.
    ///
    /// # Errors
    /// The first error.
    pub async fn probe(&self, id: u64) -> Result<(), BackupError> {
        self.probe_during(id, std::future::ready(())).await
    }

    /// Like [`Self::probe`], but keeps the test object until `work` is done, so that other machines can
    /// [read it](Self::read_probe).
    ///
    /// # Errors
    /// As [`Self::probe`].
    pub async fn probe_during<T>(&self, id: u64, work: impl Future<Output = T>) -> Result<T, BackupError> {
        let name = name_of(id);
        self.create(&name, CONTENT).await?;
        let checking = async {
            self.read_probe(id).await?;
            self.check_reports_absence().await?;
            if !self.objects().await?.iter().any(|(listed, _)| *listed == name) {
                return Err(self.failed(io::Error::other("it does not list what was written")));
            }
            Ok(work.await)
        };
        let checked = checking.await;
        match self.try_delete(&name).await {
            Err(error) if error.kind() != ErrorKind::PermissionDenied => checked.and(Err(self.failed(error))),
            _ => checked,
        }
    }

    /// Reads the test object of a probe that is running.
    ///
    /// # Errors
    /// If it is not here.
    pub async fn read_probe(&self, id: u64) -> Result<(), BackupError> {
        if self.get(&name_of(id), CONTENT.len() as u64).await? != Some(CONTENT) {
            return Err(self.failed(io::Error::other("it does not return what was written")));
        }
        Ok(())
    }

    /// Whether a second create of one name replaces the first object. `id` is as in [`Self::probe`].
    ///
    /// # Errors
    /// If the first create fails.
    pub async fn overwrites(&self, id: u64) -> Result<bool, BackupError> {
        let name = name_of(id);
        self.create(&name, Bytes::from_static(b"one")).await?;
        let overwrites = self.create(&name, Bytes::from_static(b"two")).await.is_ok();
        // The probe reports a failure to delete.
        let _ = self.try_delete(&name).await;
        Ok(overwrites)
    }
}
