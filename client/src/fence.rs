//! Fenced handles, whose commands are applied only while locks or jobs are held.
//!
//! A proxy may drop the header `Quorate-Fence`. So a single command also says in its URL that it is
//! fenced, and a batch has the fences in its items.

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
        self.fenced_by([token])
    }

    /// Like [`Client::fenced`], with up to 16 tokens of locks or jobs, which must all be held. They
    /// replace the tokens of this handle.
    #[must_use]
    pub fn fenced_by(&self, tokens: impl IntoIterator<Item = u64>) -> Self {
        let mut fences: Vec<u64> = tokens.into_iter().collect();
        fences.sort_unstable();
        fences.dedup();
        Self { fences, ..self.clone() }
    }

    /// Returns a handle on the same client whose commands carry no fencing token, except those that the
    /// process has [inherited](crate::ClientBuilder::build).
    #[must_use]
    pub fn unfenced(&self) -> Self {
        self.fenced_by([])
    }

    /// The fencing token that the commands of this handle carry, or the highest of several.
    pub fn fence(&self) -> Option<u64> {
        self.fences.last().copied()
    }

    /// All fencing tokens that the commands of this handle carry, in ascending order.
    pub fn fences(&self) -> &[u64] {
        &self.fences
    }
}

impl Error {
    /// Whether the command was refused because the grant of its fencing token is not held.
    pub fn is_fenced(&self) -> bool {
        self.is_refusal(FENCED)
    }
}
