//! Tests of the policy. Each script in `testdata` describes clusters, and `plan` shows the policy's
//! decision.
//!
//! ```text
//! settings [target=3] [stabilization=10] [relaunch=false]       seconds
//! voter|learner NAME ID [witness] [primary] [fenced] [overdue] [steady=S] [silent=S] [dead=S] [other=ID|foreign]
//!                                        dead: in the view; other: the replica that runs under its name
//! down NAME after=INCARNATION [held]
//! stray NAME
//! view away | joint
//! refused                                the change that would be planned now was refused before
//! plan                                   prints the plan, and resets the cluster
//! ```
//!
//! By default, the primary is in contact with a member, which has been steady for an hour.

use std::error::Error;
use std::str::FromStr;
use std::time::Duration;

use goldenscript::ArgumentConsumer;
use test_each_file::test_each_path;

use super::{Down, Member, Observation, Other, Settings, plan};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const HOUR: Duration = Duration::from_secs(3_600);

struct Runner {
    seen: Observation,
}

impl Default for Runner {
    fn default() -> Self {
        let settings = Settings { target_size: 3, stabilization: Duration::from_secs(10), relaunch: true };
        let members = Vec::new();
        let down = Vec::new();
        let strays = Vec::new();
        let refused = Vec::new();
        let seen =
            Observation { settings, view: true, primary: None, joint: false, members, down, strays, refused };
        Self { seen }
    }
}

impl Runner {
    fn member(&mut self, voter: bool, args: &mut ArgumentConsumer<'_>) -> Result<()> {
        let name = next(args)?.to_owned();
        let id = next(args)?.parse()?;
        let words: Vec<&str> = std::iter::from_fn(|| args.next_pos()).collect();
        let mut seconds = |key| Ok::<_, Box<dyn Error>>(parsed(args.take_key(key))?.map(Duration::from_secs));
        let silent = seconds("silent")?;
        let view_dead = seconds("dead")?;
        let steady = seconds("steady")?;
        let steady = steady.or_else(|| (silent.is_none() && !words.contains(&"lagging")).then_some(HOUR));
        let other = match args.take_key("other") {
            Some("foreign") => Some(Other::Foreign),
            id => parsed(id)?.map(Other::Node),
        };
        if words.contains(&"primary") {
            self.seen.primary = Some(id);
        }
        let witness = words.contains(&"witness");
        self.seen.members.push(Member {
            id,
            name,
            witness,
            voter,
            view_dead,
            other,
            silent,
            steady,
            fenced: words.contains(&"fenced"),
            overdue: words.contains(&"overdue"),
        });
        Ok(())
    }
}

fn next<'a>(args: &mut ArgumentConsumer<'a>) -> Result<&'a str> {
    args.next_pos().ok_or_else(|| "a word is missing".into())
}

fn parsed<T: FromStr<Err: Error + 'static>>(text: Option<&str>) -> Result<Option<T>> {
    Ok(text.map(str::parse).transpose()?)
}

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _: &goldenscript::Context) -> Result<String> {
        let mut args = command.consume_args();
        let mut output = String::new();
        match command.name.as_str() {
            "settings" => {
                let settings = &mut self.seen.settings;
                settings.target_size = parsed(args.take_key("target"))?.unwrap_or(settings.target_size);
                settings.relaunch = parsed(args.take_key("relaunch"))?.unwrap_or(settings.relaunch);
                let seconds: Option<u64> = parsed(args.take_key("stabilization"))?;
                settings.stabilization = seconds.map_or(settings.stabilization, Duration::from_secs);
            }
            "voter" => self.member(true, &mut args)?,
            "learner" => self.member(false, &mut args)?,
            "down" => {
                let name = next(&mut args)?.to_owned();
                let incarnation = parsed(args.take_key("after"))?.ok_or("after is missing")?;
                let held = args.next_pos() == Some("held");
                self.seen.down.push(Down { name, incarnation, held });
            }
            "stray" => self.seen.strays.push(next(&mut args)?.to_owned()),
            "view" => self.seen.view = next(&mut args)? != "away",
            "refused" => {
                if let Some((change, _)) = plan(&self.seen).change {
                    self.seen.refused.push((change, "the disk is full".to_owned()));
                }
            }
            "joint" => self.seen.joint = true,
            "plan" => {
                let plan = plan(&self.seen);
                for down in &plan.launch {
                    output.push_str(&format!("launch {} after {}\n", down.name, down.incarnation));
                }
                match &plan.change {
                    Some((change, why)) => {
                        output.push_str(&format!("{}: {why}\n", self.seen.describe(change)));
                    }
                    None => output.push_str("change nothing\n"),
                }
                for wait in &plan.waits {
                    output.push_str(&format!("waits: {wait}\n"));
                }
                for note in &plan.notes {
                    output.push_str(&format!("note: {note}\n"));
                }
                *self = Self::default();
            }
            other => return Err(format!("there is no command {other}").into()),
        }
        args.reject_next()?;
        Ok(output)
    }
}

test_each_path! { in "lib/policy/src/membership/testdata" as scripts => run }

fn run(path: &std::path::Path) {
    goldenscript::run(&mut Runner::default(), path).unwrap();
}
