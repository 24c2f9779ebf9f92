//! A program whose service has a bug and no dry run, for tests/linked/panics.rs. With the variable `MENDED`, it stands for the
//! next build, which has none.

use std::process::ExitCode;

use quorate::{Context, QueryContext, Refusal, Service, Tables, View};
use serde::{Deserialize, Serialize};

/// Divides 100 among some people.
struct Shares {
    is_mended: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Divide { among: u64, note: String },
}

impl Shares {
    fn divide(&self, Request::Divide { among, .. }: Request) -> Result<u64, Refusal> {
        if self.is_mended && among == 0 { Err(Refusal::of("nobody")) } else { Ok(100 / among) }
    }
}

impl Service for Shares {
    const NAME: &'static str = "shares";
    const DRY_RUN: bool = false;
    type Command = Request;
    type Reply = u64;
    type Query = Request;
    type Answer = u64;

    fn apply(&self, _: &mut Tables, _: &mut Context, command: Request) -> Result<u64, Refusal> {
        self.divide(command)
    }

    fn query(&self, _: &View, _: &QueryContext, query: Request) -> Result<u64, Refusal> {
        self.divide(query)
    }

    fn refusal_text(&self, _: &str) -> Option<&'static str> {
        Some("there is nobody to share")
    }
}

fn main() -> ExitCode {
    let shares = Shares { is_mended: std::env::var_os("MENDED").is_some() };
    quorate::cli::run_with(std::env::args_os(), quorate::services::registry().with(shares))
}
