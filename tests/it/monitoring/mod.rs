//! The metrics of the detectors and the manager, and the files in `deploy/monitoring/`.

mod prometheus;
mod roles;
