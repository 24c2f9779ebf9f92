//! Test services without a cluster.
//!
//! A [`Kit`] runs one service on two replicas in memory, and compares them after each call.
//! [`Replicas`] does the same for several services and whole log entries. [`Script`] runs golden
//! scripts. This crate uses no disk and no network, except for golden files.
//!
//! ```
//! use quorate_service::{Context, QueryContext, Refusal, Service, Table, Tables, View};
//! use quorate_testing::Kit;
//!
//! /// Adds numbers.
//! struct Sum;
//!
//! const SUM: Table<(), u64> = Table::new("sum");
//!
//! impl Service for Sum {
//!     const NAME: &'static str = "sum";
//!     type Command = u64;
//!     type Reply = u64;
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn apply(&self, tables: &mut Tables, _: &mut Context, number: u64) -> Result<u64, Refusal> {
//!         let sum = tables.get(&SUM, &()).unwrap_or(0) + number;
//!         tables.put(&SUM, &(), &sum);
//!         Ok(sum)
//!     }
//!
//!     fn query(&self, view: &View, _: &QueryContext, (): ()) -> Result<u64, Refusal> {
//!         Ok(view.get(&SUM, &()).unwrap_or(0))
//!     }
//! }
//!
//! let mut kit = Kit::new(Sum);
//! let ada = kit.session();
//! assert_eq!(kit.call(ada, &5), Ok(5));
//! assert_eq!(kit.retry_last(ada), Ok(5));
//! assert_eq!(kit.ask(()), Ok(5));
//! kit.check();
//! ```

mod kit;
mod replicas;
mod script;

pub use quorate_machine::delta::{Author, Command, DeltaResult, Outcome};
pub use quorate_machine::versions::Versions;
pub use quorate_machine::{ApplyError, BadRequest, QueryError, Reader, Registry};

pub use self::kit::{Kit, Session};
pub use self::replicas::Replicas;
pub use self::script::Script;
