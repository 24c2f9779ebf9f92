//! Everything that looks after the cluster: the service manager of each machine, the product's
//! detectors and manager in the seeds that draw them, and the operator.

mod actions;
mod args;
mod host;
mod init;
mod operator;
mod plan;

pub(crate) use self::actions::Action;
pub(crate) use self::init::boot;
pub(crate) use self::operator::{form, keep_up, repair, settle};
pub(crate) use self::plan::Plan;
