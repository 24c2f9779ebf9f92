//! What commands read and print.

pub(super) mod confirm;
pub(super) mod lines;
pub(super) mod list;
pub(super) mod output;
pub(super) mod rows;
pub(super) mod status;
pub(super) mod terminal;
pub(super) mod words;
