//! Hooks: callbacks for the commands that a client sends and the replies that it gets.

use std::fmt::Debug;

/// A command that is sent to one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The id of the client's session.
    pub session: u64,
    /// The number of the command in its session.
    pub sequence: u64,
    /// The server's name, or its address if the client does not know the name.
    pub server: String,
}

/// Callbacks that observe the commands and replies of a client. The client calls them only for
/// commands with a session. All methods are optional. They must return quickly, because the request
/// waits for them.
///
/// ```no_run
/// # fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_client::{Call, Client, Hooks};
///
/// #[derive(Debug)]
/// struct Trace;
///
/// impl Hooks for Trace {
///     fn before_call(&self, call: &Call) {
///         println!("sending command {} to {}", call.sequence, call.server);
///     }
/// }
///
/// let client = Client::builder().hooks(Trace).build()?;
/// # Ok(())
/// # }
/// ```
pub trait Hooks: Debug + Send + Sync {
    /// Runs before a command is sent, also for each retry.
    fn before_call(&self, _: &Call) {}

    /// Runs after a reply, or a refusal by the service, that the caller gets.
    fn after_reply(&self, _: &Call) {}

    /// Runs after a duplicate reply, which arrives after the caller has got the reply
    /// ([`Group`](crate::Group)).
    fn duplicate(&self, _: &Call) {}
}
