//! The path of a client's request through the node: commands into the log, and reads beside it.
//!
//! | module | job | owns |
//! |---|---|---|
//! | `mode` | decides which servers serve clients | the mode |
//! | `admission`, `disk_space` | decide whether a primary accepts writes | free disk space, the gate that a transfer closes |
//! | `quota` | sorts the commands that pass a low disk | |
//! | `capacity` | the bounds that a primary logs | the memory of the voters |
//! | `leader_clock` | the time and the uptime that a primary logs | the clocks |
//! | `group` | lets requests that arrive together share a timer and an answer | |
//! | `proposer`, `queue` | combine commands into entries, or forward them to the primary; give scripts their turn | the queues of commands |
//! | `scripts` | takes requests for scripts to the primary | the runner |
//! | `copies` | waits until more voters than a majority have a command | the waiting requests |
//! | `cursors` | finds the cursors that other servers have given to clients | |
//! | `probes` | asks the other data servers whether they see a backup location | |
//! | `reader` | decides when the state may be read | the queue of ReadIndex rounds |

pub(super) mod admission;
pub(super) mod capacity;
pub(super) mod copies;
pub(super) mod cursors;
pub(super) mod disk_space;
mod group;
pub(super) mod leader_clock;
pub(super) mod mode;
pub(super) mod probes;
pub(super) mod proposer;
mod queue;
mod quota;
pub(super) mod reader;
pub(super) mod scripts;
