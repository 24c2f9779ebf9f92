//! What a server knows about the `quorate dev` cluster that it belongs to. This is not stable.

use std::fmt::Debug;

use futures_util::future::BoxFuture;
use quorate_api::dev::{DevAction, DevProcess};

/// The name of the manager's process.
pub(crate) const MANAGER: &str = "RM";

/// The processes of a cluster on this machine. The program `quorate` implements this.
pub trait DevControl: Debug + Send + Sync {
    /// The URLs of the servers, whether or not they are members. This must not block.
    fn server_urls(&self) -> Vec<String>;

    /// Looks for the processes. This may block.
    fn processes(&self) -> Vec<DevProcess>;

    /// Does `action` to one of [`Self::processes`]. Returns a report, or why it has failed.
    fn perform(&self, action: &DevAction, name: &str) -> BoxFuture<'static, Result<String, String>>;
}
