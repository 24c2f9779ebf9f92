# shellcheck shell=bash
# The files that a release has besides the binary. Sourced by release.sh and deb.sh.

# write_share BINARY DIR: writes the completions and man pages, in the layout of /usr/local/share.
write_share() {
    local binary=$1 share=$2
    mkdir -p "$share"/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d,man/man1}
    "$binary" completions bash >"$share/bash-completion/completions/quorate"
    "$binary" completions zsh >"$share/zsh/site-functions/_quorate"
    "$binary" completions fish >"$share/fish/vendor_completions.d/quorate.fish"
    "$binary" man "$share/man/man1"
}
