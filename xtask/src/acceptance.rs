//! Runs the installation guide on a site of containers. `tests/acceptance/README.md` describes the test.

mod guide;
mod kvm;
mod site;

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::Context;
use clap::Args;

use self::guide::{Action, Answer, Step};
use self::site::Site;
use crate::guest::{self, pc};
use crate::{build, upgrade};

const GUIDE: &str = "docs/how-to/install.md";

/// Flags of `cargo xtask acceptance`.
#[derive(Args)]
pub struct AcceptanceArgs {
    /// Use the small worker guest instead of a cloud image with PostgreSQL.
    #[arg(long)]
    short: bool,
    /// Follow the latest release's guide with its packages, and upgrade all hosts to this checkout on the way.
    #[arg(long)]
    upgrade: bool,
    /// Only start the bare hosts and the NFS server, for following the guide by hand.
    #[arg(long)]
    keep: bool,
    /// Package the programs in this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Instead of following the guide, migrate, freeze and fail over a Linux guest under KVM.
    #[arg(long, conflicts_with_all = ["short", "keep", "upgrade"])]
    kvm: bool,
    #[command(flatten)]
    kvm_args: kvm::KvmArgs,
}

/// Runs the test.
pub fn run(args: &AcceptanceArgs) -> anyhow::Result<()> {
    if args.kvm {
        return kvm::run(&args.kvm_args, args.programs.as_deref());
    }
    let release = args.upgrade.then(upgrade::latest).transpose()?;
    let text = match &release {
        Some(release) => fs::read_to_string(upgrade::source(release)?.join(GUIDE))?,
        None => read(GUIDE)?,
    };
    let mut steps = guide::steps(&text).context(GUIDE)?;
    if args.upgrade {
        upgrade_instead_of_reinstalling(&mut steps)?;
    }
    let (recipe, image, workload) = if args.short {
        (pc::WORKER, "worker.qcow2", "tests/acceptance/worker.sh")
    } else {
        (pc::CLOUD, "cloud.qcow2", "tests/acceptance/postgres.sh")
    };
    site::check_requirements()?;
    let image = recipe.folder(&guest::cache())?.join(image);
    let site = Site::start(
        args.programs.as_deref(),
        release.as_deref(),
        &image,
        &guide::ports(&text),
    )?;
    if args.keep {
        site.keep();
    }
    let mut reader = Reader {
        site: &site,
        checks: read("tests/acceptance/checks.sh")? + &read(workload)?,
        outputs: Vec::new(),
    };
    reader.follow(&steps).inspect_err(|_| site.save_logs())?;
    if !args.short {
        site.run("n2", "clusterctl demo")?;
    }
    println!("all {} steps of {GUIDE} passed", steps.len());
    Ok(())
}

/// Replaces the guide's trial of an upgrade with the steps of docs/how-to/upgrade.md.
fn upgrade_instead_of_reinstalling(steps: &mut Vec<Step>) -> anyhow::Result<()> {
    let is_trial = |step: &Step| matches!(&step.action, Action::Run { script, .. } if script.contains("--reinstall"));
    let at = steps.iter().position(is_trial);
    let at = at.context("the guide reinstalls no package")?;
    let line = steps[at].line;
    let step = |host: &str, action: Action| Step {
        line,
        host: host.into(),
        action,
    };
    let run = |script: &str| Action::Run {
        script: script.into(),
        answer: None,
    };
    let mut upgrade = Vec::new();
    for host in ["n1", "n2", "n3"] {
        upgrade.push(step(host, run("sudo apt-get install -y ./new/*.deb")));
        upgrade.push(step("ws", Action::Check(format!("node_is_up {host}"))));
    }
    upgrade.push(step(
        "ws",
        run("sudo apt-get install -y ./new/baton-client_*.deb"),
    ));
    upgrade.push(step("ws", Action::Check("upgrade_is_finalized".into())));
    steps.splice(at..=at, upgrade);
    Ok(())
}

/// Follows the guide as a user would, copying from the output of earlier commands.
struct Reader<'a> {
    site: &'a Site,
    /// The shell functions that checks call.
    checks: String,
    /// The output of each code block so far.
    outputs: Vec<String>,
}

impl Reader<'_> {
    fn follow(&mut self, steps: &[Step]) -> anyhow::Result<()> {
        let start = Instant::now();
        for Step { line, host, action } in steps {
            let seconds = start.elapsed().as_secs();
            println!("\n== {GUIDE}:{line}, on {host}, after {seconds} s");
            self.perform(host, action)
                .with_context(|| format!("{GUIDE}:{line} failed on {host}"))?;
        }
        Ok(())
    }

    fn perform(&mut self, host: &str, action: &Action) -> anyhow::Result<()> {
        match action {
            Action::Run { script, answer } => {
                println!("{script}");
                let output = match answer {
                    Some(answer) => self
                        .site
                        .run_and_answer(host, script, self.text_of(*answer)?),
                    None => self.site.run(host, script),
                }?;
                self.outputs.push(output);
            }
            Action::PasteJoin => {
                let mut lines = self.text_of(Answer::Output)?.lines().map(str::trim);
                let join = lines.find(|line| line.starts_with("sudo clusterd join <<<"));
                self.site
                    .run(host, join.context("no join command was printed")?)?;
            }
            Action::Check(call) => {
                println!("check: {call}");
                self.site.run(host, &format!("{}\n{call}", self.checks))?;
            }
            Action::PowerOff => self.site.power_off(host)?,
            Action::PowerOn => self.site.power_on(host)?,
        }
        Ok(())
    }

    fn text_of(&self, answer: Answer) -> anyhow::Result<&str> {
        let mut outputs = self.outputs.iter().map(|output| output.trim());
        match answer {
            Answer::Output => outputs.next_back().context("no command has run yet"),
            Answer::Token => outputs
                .flat_map(str::split_whitespace)
                .find(|word| word.starts_with("BT1."))
                .context("no access token was printed"),
        }
    }
}

fn read(path: &str) -> anyhow::Result<String> {
    fs::read_to_string(build::root().join(path)).with_context(|| format!("cannot read {path}"))
}
