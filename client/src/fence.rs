//! Fenced handles, whose commands are applied only while a lock is held.
//!
//! Builds before release 0.2.0 ignore the header `Quorate-Fence`, and a proxy may drop it. So a single
//! command also says in its URL that it is fenced, and a batch has the fences in its items. Every
//! server that does not check fences refuses both forms.

use quorate_api::service::FENCED;

use crate::{Client, Error};

impl Client {
    /// Returns a handle on the same client whose commands and batches carry a fencing token. The
    /// cluster applies such a command only if the grant with this token is still held. Otherwise
    /// [`Error::is_fenced`] is true. Queries, local calls and changes of the cluster have no fence.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client, token: u64) -> quorate_client::Result<()> {
    /// match client.fenced(token).counter("stock").add(1).await {
    ///     Err(error) if error.is_fenced() => println!("the lock was lost, and nothing was changed"),
    ///     reply => println!("{}", reply?.value),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn fenced(&self, token: u64) -> Self {
        Self { fence: Some(token), ..self.clone() }
    }

    /// Returns a handle on the same client whose commands carry no fencing token.
    #[must_use]
    pub fn unfenced(&self) -> Self {
        Self { fence: None, ..self.clone() }
    }

    /// The fencing token that the commands of this handle carry.
    pub fn fence(&self) -> Option<u64> {
        self.fence
    }
}

impl Error {
    /// Whether the command was refused because the grant of its fencing token is not held.
    pub fn is_fenced(&self) -> bool {
        self.is_refusal(FENCED)
    }
}
