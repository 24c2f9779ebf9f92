//! The Redis port (`--redis-listen`): strings, transactions and scripts for clients that speak the
//! protocol of Redis (docs/book/src/reference/redis.md). The crate `quorate-redis` defines what the
//! commands for keys mean.
//!
//! | module | job |
//! |---|---|
//! | `port`, `listeners` | accept connections, also those of the Sentinel port (`--sentinel-listen`) |
//! | `connection` | has the requests of one client carried out, in order |
//! | `shared` | what all connections use |
//! | `request`, `command` | split the input into requests; find their commands and sessions |
//! | `errors` | gives errors the codes of Redis |
//! | `watches`, `transaction` | what `WATCH` and `MULTI` collect |
//! | `reads` | answers from this server's state |
//! | `writes` | proposes commands, in a form that the cluster's version knows |
//! | `wait` | `WAIT` and `WAITAOF` |
//! | `about`, `info`, `stats`, `clients` | `COMMAND` and `CONFIG`; `INFO` and `ROLE`; counters; `CLIENT` |
//! | `sentinel` | tells clients which server is the primary |

mod about;
mod clients;
mod command;
mod connection;
mod errors;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod info;
mod listeners;
mod port;
mod reads;
mod reply_room;
mod request;
mod sentinel;
mod shared;
mod stats;
mod transaction;
mod wait;
mod watches;
mod writes;

pub(crate) use self::listeners::Listeners;
pub(crate) use self::port::{QUARTERS, RedisPort, limits, refuse};
