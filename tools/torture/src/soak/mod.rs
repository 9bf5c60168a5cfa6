//! Rehearses production. An application runs at a fixed rate on a cluster behind HAProxy, while
//! nodes are restarted, killed and replaced. Each quarter of the run has the same faults, so the
//! last quarter can be compared with the second.

mod application;
mod chart;
mod deployment;
mod faults;
mod restore;
mod timeline;
mod usage;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use self::application::Application;
use self::deployment::SoakDeployment;
use self::timeline::{Timeline, unix_seconds};
use crate::setup::TortureSetup;
use crate::summary::{TestReport, print_line};

/// Options for the `soak` subcommand.
#[derive(Debug, Args)]
pub(crate) struct SoakCommand {
    /// Duration of the load. Resource use grows most in the first 15 minutes, so a run that is
    /// much shorter than the default can exceed the limits on growth.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(8..=10_080))]
    minutes: u64,
    /// Size of the documents and uploads, in MiB. Each node has a memory budget of 128 MiB.
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u64).range(32..))]
    data_mb: u64,
    /// File for the chart.
    #[arg(long, default_value = "soak.svg")]
    svg: PathBuf,
}

pub(crate) async fn run(setup: &TortureSetup, options: &SoakCommand) -> anyhow::Result<TestReport> {
    let mut deployment = SoakDeployment::start(setup).await?;
    deployment.lead(faults::SURVIVOR).await?;
    let mut application = Application::start(setup, &deployment, options.data_mb).await?;
    let duration = Duration::from_secs(options.minutes * 60);
    let mut timeline = observe(&mut deployment, &mut application, duration).await?;

    let mut violations = application.finish().await?;
    timeline.requests = application.requests()?;
    std::fs::write(&options.svg, chart::draw(&timeline))?;
    violations.extend(timeline.judge());
    let compared = restore::compare(deployment).await;
    violations.extend(compared.unwrap_or_else(|error| vec![format!("restoring: {error:#}")]));
    let summary = format!(
        "{} requests and {} faults in {} minutes, charted in {}",
        timeline.requests.len(),
        timeline.faults.len(),
        options.minutes,
        options.svg.display()
    );
    Ok(TestReport::new(violations, summary))
}

/// Injects the faults on schedule, and samples the nodes between them.
async fn observe(
    deployment: &mut SoakDeployment,
    application: &mut Application,
    duration: Duration,
) -> anyhow::Result<Timeline> {
    let (started, start) = (Instant::now(), unix_seconds());
    let mut timeline =
        Timeline { span: start..start + duration.as_secs_f64(), ..Timeline::default() };
    let mut schedule = faults::schedule(duration).peekable();
    while started.elapsed() < duration {
        application.process.check_running()?;
        for (node, samples) in deployment.nodes.nodes.iter_mut().zip(&mut timeline.usage) {
            node.check_running()?;
            samples.push(usage::measure(node, unix_seconds())?);
        }
        if let Some((_, fault)) = schedule.next_if(|(due, _)| started.elapsed() >= *due) {
            let begin = unix_seconds();
            fault.inject(deployment).await?;
            let end = unix_seconds();
            print_line(&format!("{:.0} s: {fault:?}, {:.0} s", begin - start, end - begin));
            timeline.faults.push(begin..end);
        }
        sleep(Duration::from_secs(2)).await;
    }
    anyhow::ensure!(schedule.next().is_none(), "the faults took longer than the run");
    Ok(timeline)
}
