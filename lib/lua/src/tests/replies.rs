//! Scripts get the replies that Redis gives. Each command of a golden script is a Lua script.

use std::error::Error;
use std::path::Path;

use quorate_redis::{Protocol, REDIS_VERSION, Reply};
use test_each_file::test_each_path;

use super::{error, on_large_stack, run, script};
use crate::{Limits, MAX_SOURCE_BYTES, Sandbox, Script};

test_each_path! { in "lib/lua/tests/testdata" as golden => run_golden }

fn run_golden(path: &Path) {
    on_large_stack(|| goldenscript::run(&mut Runner(Sandbox::new(Limits::default())), path).unwrap());
}

struct Runner(Sandbox);

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    /// Prints the reply in RESP2, with spaces for its line ends.
    fn run(
        &mut self,
        command: &goldenscript::Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let mut resp = Vec::new();
        run(&mut self.0, &command.name)?.write(Protocol::Resp2, |text| text.into(), &mut resp);
        let escaped = resp[..resp.len() - 2].iter().map(|byte| match byte {
            b' '..=b'~' => char::from(*byte).to_string(),
            _ => format!("\\x{byte:02x}"),
        });
        Ok(escaped.collect::<String>().replace("\\x0d\\x0a", " ").replace(script(&command.name).sha(), "SHA"))
    }
}

#[test]
fn an_error_names_its_line_and_the_shebang_counts() {
    let source = "#!lua\nlocal function f()\n  return redis.call('select', 'x')\nend\nf()";
    let text = error(&mut Sandbox::new(Limits::default()), source);
    assert!(text.ends_with(&format!("range script: {}, on @user_script:3.", script(source).sha())), "{text}");
}

#[test]
fn a_script_chooses_the_types_of_resp3() {
    let source = "redis.setresp(3) return {redis.call('x'), false, {double = 1.5}}";
    let map = Reply::Map(vec![(Reply::bulk("key"), Reply::Set(vec![Reply::Integer(1)]))]);
    let reply = Sandbox::new(Limits::default()).run(&script(source), &[], &[], &mut |_| Ok(map.clone()));
    assert_eq!(reply, Ok(Reply::Array(vec![map, Reply::Boolean(false), Reply::Double("1.5".to_owned())])));
}

#[test]
fn the_version_is_that_of_the_port() {
    let source = "return (('%06x'):format(redis.REDIS_VERSION_NUM):gsub('0(%d)0(%d)0(%d)', '%1.%2.%3'))";
    assert_eq!(run(&mut Sandbox::new(Limits::default()), source), Ok(Reply::bulk(REDIS_VERSION)));
}

#[test]
fn a_source_is_checked_before_it_is_compiled() {
    assert_eq!(script("return 1").sha(), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
    assert!(script("#!lua flags=allow-oom,no-writes\nreturn 1").is_read_only());
    assert!(!script("#!lua flags=\nreturn 1").is_read_only());
    for (source, why) in [
        ("#!lua", "Invalid script shebang"),
        ("#!python\n", "Unexpected engine in script shebang: #!python"),
        ("#!lua name=x\n", "Unknown lua shebang option: name=x"),
        ("#!lua flags=no-writes,fast\n", "Unexpected flag in script shebang: fast"),
    ] {
        assert_eq!(Script::new(source.into()).unwrap_err(), Reply::error(why));
    }
    assert!(Script::new(" ".repeat(MAX_SOURCE_BYTES).into()).is_ok());
    let too_long = Script::new(" ".repeat(MAX_SOURCE_BYTES + 1).into()).unwrap_err();
    assert!(matches!(too_long, Reply::Error(text) if text.contains("the limit is 65536")));
}

#[test]
fn compiling_runs_nothing() {
    let mut sandbox = Sandbox::new(Limits::default());
    assert_eq!(sandbox.compile(&script("while true do end")), Ok(()));
    let why = "Error compiling script (new function): user_script:1: unexpected symbol near '+'";
    assert_eq!(sandbox.compile(&script("return +")), Err(Reply::error(why)));
}
