//! Integration tests that link server code: they embed a server, or use its formats. The tests that
//! need only the program are in `tests/it`, which a change of the server does not recompile.

mod advice;
mod call;
mod directory;
mod disk;
mod example;
mod panics;
mod peers;
mod recover;
mod restore;
mod upgrade;
