//! Compiles the BPF programs with clang. Set `CLANG` to use a different compiler binary.
#![allow(
    clippy::disallowed_methods,
    reason = "cargo passes its settings to build scripts in the environment"
)]

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const PROGRAMS: &[&str] = &["l4lb", "overlay"];

fn main() -> ExitCode {
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rerun-if-env-changed=CLANG");
    let output = env::var_os("OUT_DIR")
        .map(PathBuf::from)
        .unwrap_or_default();
    for program in PROGRAMS {
        if let Err(problem) = compile(program, &output) {
            println!("cargo::error={problem} (Debian: apt install clang libbpf-dev)");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Compiles one BPF source file with clang. On Debian, `<asm/types.h>` is in a directory per
/// architecture, so the build host's directory is added to the include path. That also works when
/// cross-compiling, because the BPF programs are the same on every architecture.
fn compile(program: &str, output: &Path) -> Result<(), String> {
    let clang = env::var_os("CLANG").unwrap_or_else(|| "clang".into());
    let source = format!("src/{program}.bpf.c");
    let status = Command::new(&clang)
        .args(["-O2", "-g", "-mcpu=v3", "-target", "bpf"])
        .args(["-Wall", "-Wextra", "-Werror"])
        .arg(format!("-I/usr/include/{}-linux-gnu", env::consts::ARCH))
        .args(["-fdebug-compilation-dir=.", "-c", &source, "-o"])
        .arg(output.join(format!("{program}.bpf.o")))
        .status()
        .map_err(|error| format!("failed to start {}: {error}", clang.display()))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("{} could not compile {source}", clang.display()))
    }
}
