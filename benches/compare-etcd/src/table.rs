//! The comparison as tables, one for each kind of load.

use std::fmt;

use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;

use crate::bench::Measured;
use crate::goals::{Figure, Goal, WRITTEN_SPREAD};
use crate::loads::{Load, Sizes};
use crate::store::System;

/// All runs so far.
pub struct Results {
    sizes: Sizes,
    runs: Vec<(Load, System, Measured)>,
}

impl Results {
    pub fn new(sizes: Sizes) -> Self {
        Self { sizes, runs: Vec::new() }
    }

    pub fn add(&mut self, load: Load, system: System, measured: Measured) {
        self.runs.push((load, system, measured));
    }

    /// The median of a figure over the runs of a load, for Aspen and for etcd.
    fn medians(&self, load: Load, of: impl Fn(&Measured) -> Option<f64>) -> [Option<f64>; 2] {
        System::ALL.map(|system| {
            let runs = self.runs.iter().filter(|run| (run.0, run.1) == (load, system));
            median(runs.filter_map(|run| of(&run.2)).collect())
        })
    }

    fn table(&self, loads: &[Load]) -> Table {
        let mut table = Table::new();
        table.load_style(ASCII_MARKDOWN);
        table.set_header(std::iter::once("load").chain(Figure::ALL.map(Figure::heading)));
        for load in loads {
            let cells = Figure::ALL.map(|figure| match self.medians(*load, |measured| figure.of(measured)) {
                [None, None] if figure == Figure::Written => "no block device found".to_owned(),
                medians => cell(medians, figure.goal(*load)),
            });
            table.add_row(std::iter::once(load.name(&self.sizes)).chain(cells));
            if *load == Load::UpdateBesideLists {
                let rate = self.medians(*load, |measured| Some(measured.lists.as_ref()?.ops_per_s()));
                let latency = |percent| self.medians(*load, |it| it.lists.as_ref()?.percentile_ms(percent));
                let cells = [rate, latency(50), latency(99)].map(|medians| cell(medians, None));
                table.add_row(std::iter::once("whole lists beside those updates".to_owned()).chain(cells));
            }
        }
        table
    }

    /// The most bytes that a step of growth made Aspen write, as a multiple of the fewest.
    fn written_spread(&self, steps: &[Load]) -> Option<f64> {
        let written = steps.iter().filter_map(|step| self.medians(*step, |it| Figure::Written.of(it))[0]);
        Some(written.clone().reduce(f64::max)? / written.reduce(f64::min)?)
    }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut loads = Vec::new();
        for (load, ..) in &self.runs {
            if !loads.contains(load) {
                loads.push(*load);
            }
        }
        for loads in loads.chunk_by(|one, other| title(*one) == title(*other)) {
            writeln!(f, "\n{}\n\n{}", title(loads[0]), self.table(loads))?;
            if let ([Load::Create(_), _, ..], Some(spread)) = (loads, self.written_spread(loads)) {
                let spread = WRITTEN_SPREAD.judge(spread);
                writeln!(f, "\nThe most bytes that Aspen wrote in a step, divided by the fewest: {spread}.")?;
            }
        }
        Ok(())
    }
}

fn title(load: Load) -> &'static str {
    match load {
        Load::Put(_) | Load::Get(_) | Load::StaleGet(_) | Load::Count(_) | Load::Filter(_) => {
            "Values of 256 B"
        }
        Load::Create(_) => "Creations of 4 KiB, 64 in flight",
        Load::Update | Load::UpdateBesideLists => {
            "Kubernetes' updates of 2 to 6 KiB, 64 in flight, with three watchers that ask for prev_kv"
        }
        Load::Event => "Time from a put until all watchers have its event",
        Load::List | Load::Lease(_) => "Lists and leases",
    }
}

/// Both figures and their ratio, or the one figure that there is.
fn cell(medians: [Option<f64>; 2], goal: Option<Goal>) -> String {
    let both = medians.into_iter().flatten().map(number).collect::<Vec<_>>().join(" / ");
    match (medians, goal) {
        ([Some(aspen), Some(etcd)], Some(goal)) => format!("{both} = {}", goal.judge(aspen / etcd)),
        // A ratio of figures that are shown as zero is noise.
        ([Some(aspen), Some(etcd)], None) if etcd >= 0.005 => format!("{both} = {:.2}", aspen / etcd),
        _ => both,
    }
}

/// A figure with about three significant digits.
pub fn number(value: f64) -> String {
    let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
    format!("{value:.decimals$}")
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let last = values.len().checked_sub(1)?;
    Some(values[last / 2].midpoint(values[last.div_ceil(2)]))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::drive::Timed;

    const SECOND: Duration = Duration::from_secs(1);

    /// The tables for runs of one second, each with its step, operations and written bytes.
    fn shown(runs: &[(u64, System, usize, Option<u64>)]) -> String {
        let mut results = Results::new(Sizes { duration: SECOND, objects: 1, step_objects: 1, events: 1 });
        for &(step, system, count, written_bytes) in runs {
            let timed = Timed::new(vec![SECOND; count], SECOND);
            let measured = Measured {
                timed,
                lists: None,
                cpu_s: 1.0,
                client_cpu_s: 1.0,
                peak_memory_bytes: 1,
                written_bytes,
            };
            results.add(Load::Create(step), system, measured);
        }
        results.to_string()
    }

    #[test]
    fn a_ratio_is_of_medians_and_bold_from_its_goal_on() {
        let aspen = |count| (1, System::Aspen, count, None);
        let text = shown(&[aspen(900), aspen(1), aspen(200), (1, System::Etcd, 100, None)]);
        for part in ["200 / 100 = **2.00** (≥ 2)", "1000 / 1000 = 1.00 (≤ 0.6)", "no block device found"]
        {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn one_store_has_no_ratios_but_the_spread_of_its_steps() {
        let text = shown(&[(1, System::Aspen, 1, Some(2_000)), (2, System::Aspen, 1, Some(3_000))]);
        assert!(!text.contains('=') && text.contains("fewest: 1.50 (≤ 1.2)."), "{text}");
    }
}
