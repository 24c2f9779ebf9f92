//! The decisions of the fault detectors, without their IO.
//!
//! A local fault detector (LFD) runs on the host of each server. It launches the server and sends
//! it heartbeats. The global fault detector (GFD) sends heartbeats to the LFDs and maintains the
//! view. The servers can serve clients without both.

pub mod accrual;
pub mod supervisor;
pub mod view;
