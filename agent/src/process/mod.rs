//! What every Quorate process needs from the operating system.

pub mod children;
pub mod runtime;
pub mod search_path;
pub mod signals;
