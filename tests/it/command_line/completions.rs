//! Completion in real shells, in a directory with one file and one directory.

use quorate_harness::cli::{self, quorate, run};

/// Command lines, and whether a file and a directory fit at their end.
const CASES: [(&str, bool, bool); 17] = [
    ("client get zz", false, false),
    ("client add 1 --counter zz", false, false),
    ("client register set zz", false, false),
    ("cluster status zz", false, false),
    ("cluster promote zz", false, false),
    ("cluster sessions list --owner zz", false, false),
    ("dev kill zz", false, false),
    ("node --join zz", false, false),
    ("backup verify --timeout zz", false, false),
    ("server --data zz", false, true),
    ("node init --data zz", false, true),
    ("cluster ca show --data zz", false, true),
    ("man zz", false, true),
    ("client get --ca zz", true, true),
    ("client get --ca=zz", true, true),
    ("backup verify zz", true, true),
    ("cluster restore zz", true, true),
];

/// Prints the completions of `$1` as bash's line editor finds them, with the options of `complete` and
/// `compopt`.
const BASH: &str = r#"
source ./script
read -ra spec < <(complete -p quorate)
options=" ${spec[*]} "
compopt() { options+="$* "; }
read -ra COMP_WORDS <<<"${1/=/ = }"
COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
"${spec[-2]}" quorate zz "${COMP_WORDS[-2]}"
echo "${COMPREPLY[@]}"
if [[ $options == *' -o plusdirs '* ]]; then compgen -d zz; fi
if [[ $options == *' -o dirnames '* && ${#COMPREPLY[@]} == 0 ]]; then compgen -d zz; fi
if [[ $options == *' -o default '* && ${#COMPREPLY[@]} == 0 ]]; then compgen -f zz; fi
"#;

/// Types `$1` and Tab into an interactive zsh, and prints the screen.
const ZSH: &str = r#"
zmodload zsh/zpty
zpty shell zsh -f -i
zpty -w shell 'autoload compinit; compinit -u -D; source ./script; setopt nolistambiguous'
zpty -w shell 'finish() { print FIN$((6*7)) }; zle -N finish; bindkey "^T" finish; print GO$((6*7))'
zpty -r shell screen '*GO42*'
zpty -w -n shell "$1"$'\t\C-t'
zpty -r shell screen '*FIN42*'
print -r -- $screen
"#;

const FISH: &str = "source ./script; complete -C $argv[1]";

async fn check(shell: &str, program: &[&str]) {
    let dir = tempfile::tempdir().expect("a directory");
    let script = quorate(["completions", shell]).await.expect(0).stdout;
    std::fs::write(dir.path().join("script"), script).expect("a file");
    std::fs::write(dir.path().join("zzfile"), "").expect("a file");
    std::fs::create_dir(dir.path().join("zzdir")).expect("a directory");
    for (line, file, directory) in CASES {
        let mut command = cli::command(shell);
        command.args(program).arg(format!("quorate {line}")).current_dir(dir.path());
        command.env("HOME", dir.path()).env("TERM", "xterm");
        let offered = run(command).await;
        let has = |name| offered.stdout.contains(name);
        assert_eq!((has("zzfile"), has("zzdir")), (file, directory), "{line}: {offered:?}");
    }
}

#[tokio::test]
async fn bash_offers_files_only_for_paths() {
    check("bash", &["-c", BASH, "bash"]).await;
}

#[tokio::test]
#[ignore = "needs zsh"]
async fn zsh_offers_files_only_for_paths() {
    check("zsh", &["-f", "-c", ZSH, "zsh"]).await;
}

#[tokio::test]
#[ignore = "needs fish"]
async fn fish_offers_files_only_for_paths() {
    check("fish", &["-c", FISH]).await;
}
