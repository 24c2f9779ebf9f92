//! Local calls: the routes that a program adds to the server that it embeds. They are not
//! replicated: a call runs only on the server that receives it, and each retry runs it again.

/// The path below which all local calls are: the route `/load` is at `/local/load`. The API itself
/// never uses such a path.
pub const PREFIX: &str = "/local";

/// The name of local calls in permissions. `GET` and `HEAD` need `local=read`, and other methods
/// need `local=write`. `local:cache/*=write` permits only the paths below `/local/cache/`.
pub const PERMISSION: &str = "local";
