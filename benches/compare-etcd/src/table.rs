//! The comparison as tables, one for each load.

use std::collections::BTreeSet;
use std::fmt;

use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;

use crate::figure::{Figure, Figures};
use crate::goals;
use crate::loads::{Load, Sizes};
use crate::store::Store;

/// All runs so far.
pub struct Results {
    sizes: Sizes,
    stores: Vec<Store>,
    runs: Vec<(Load, Store, Figures)>,
}

impl Results {
    pub fn new(sizes: Sizes, stores: Vec<Store>) -> Self {
        Self { sizes, stores, runs: Vec::new() }
    }

    pub fn add(&mut self, load: Load, store: Store, figures: Figures) {
        self.runs.push((load, store, figures));
    }

    /// The result of each round.
    fn rounds(&self, load: Load, store: Store, figure: Figure) -> impl Iterator<Item = Option<f64>> {
        let runs = self.runs.iter().filter(move |run| (run.0, run.1) == (load, store));
        runs.map(move |run| run.2.get(&figure).copied())
    }

    /// The stores whose results are divided by each other.
    fn pairs(&self) -> impl Iterator<Item = (Store, Store)> {
        let all = self.stores.iter().flat_map(|one| self.stores.iter().map(|other| (*one, *other)));
        all.filter(|pair| match pair {
            (Store::Aspen(_), Store::Etcd) => true,
            (Store::Aspen(threads), Store::Baseline(others)) => threads == others,
            (Store::Aspen(threads), Store::Aspen(others)) => threads > others,
            _ => false,
        })
    }

    /// Each ratio is taken within a round, so a change of the machine's speed between rounds cancels out.
    fn ratio(&self, load: Load, figure: Figure, (one, other): (Store, Store)) -> Option<String> {
        let rounds = self.rounds(load, one, figure).zip(self.rounds(load, other, figure));
        let ratios = Spread::of(rounds.map(|(one, other)| Some(one? / other.filter(|other| *other > 0.0)?)))?;
        let goal = match (one, other) {
            (Store::Aspen(threads), Store::Etcd) => goals::ratio(load, figure, threads),
            _ => None,
        };
        Some(match goal {
            Some(goal) if goals::is_met(figure, ratios.median, goal) => format!("{ratios}, meets {goal}"),
            Some(goal) => format!("{ratios}, misses {goal}"),
            None => ratios.to_string(),
        })
    }

    fn table(&self, load: Load) -> Table {
        let mut table = Table::new();
        table.load_style(ASCII_MARKDOWN);
        let ratios = self.pairs().map(|(one, other)| format!("{one} / {other}"));
        table.set_header(
            [load.name(&self.sizes)]
                .into_iter()
                .chain(self.stores.iter().map(Store::to_string))
                .chain(ratios),
        );
        let runs = self.runs.iter().filter(|run| run.0 == load);
        for figure in runs.flat_map(|run| run.2.keys().copied()).collect::<BTreeSet<_>>() {
            let own = self
                .stores
                .iter()
                .map(|store| Some(Spread::of(self.rounds(load, *store, figure))?.to_string()));
            let cells = own.chain(self.pairs().map(|pair| self.ratio(load, figure, pair)));
            table.add_row(
                [figure.heading().to_owned()].into_iter().chain(cells.map(Option::unwrap_or_default)),
            );
        }
        table
    }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = Vec::new();
        for (load, ..) in &self.runs {
            if !shown.contains(load) {
                shown.push(*load);
                writeln!(f, "\n{}", self.table(*load))?;
            }
        }
        Ok(())
    }
}

/// The median and the range of some results.
struct Spread {
    median: f64,
    sorted: Vec<f64>,
}

impl Spread {
    fn of(values: impl Iterator<Item = Option<f64>>) -> Option<Self> {
        let mut sorted: Vec<f64> = values.flatten().collect();
        sorted.sort_by(f64::total_cmp);
        let last = sorted.len().checked_sub(1)?;
        Some(Self { median: sorted[last / 2].midpoint(sorted[last.div_ceil(2)]), sorted })
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&number(self.median))?;
        match self.sorted[..] {
            [least, .., most] => write!(f, " ({}–{})", number(least), number(most)),
            _ => Ok(()),
        }
    }
}

/// A result with enough digits to show a change of half a percent.
pub fn number(value: f64) -> String {
    let decimals = [200.0, 20.0, 2.0].into_iter().filter(|limit| value < *limit).count();
    format!("{value:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table of a lone put's CPU time, for rounds of two stores.
    fn shown(stores: [Store; 2], rounds: &[[f64; 2]]) -> String {
        let mut results =
            Results::new(Sizes { duration: None, objects: 1, events: 1, bulk_puts: 1 }, stores.into());
        for (store, cpu) in rounds.iter().flat_map(|round| stores.into_iter().zip(*round)) {
            results.add(Load::Put(1), store, [(Figure::Cpu, cpu)].into());
        }
        results.to_string()
    }

    #[test]
    fn ratios_are_taken_within_rounds_and_judged_by_their_median() {
        let rounds = [[820.0, 1000.0], [200.0, 400.0], [300.0, 200.0]];
        let text = shown([Store::Aspen(1), Store::Etcd], &rounds);
        assert!(text.contains("300 (200–820)") && text.contains("0.820 (0.500–1.500), misses 0.8"), "{text}");
        assert!(shown([Store::Aspen(4), Store::Etcd], &rounds).contains("meets 0.85"));
    }

    #[test]
    fn a_rate_meets_its_goal_from_above() {
        assert!(goals::is_met(Figure::Rate, 1.0, 0.95));
        assert!(!goals::is_met(Figure::Rate, 0.9, 0.95));
    }

    #[test]
    fn a_baseline_has_no_goal_and_a_zero_no_ratio() {
        let text = shown([Store::Aspen(1), Store::Baseline(1)], &[[3.0, 4.0], [3.0, 0.0]]);
        assert!(text.contains("| 0.750  "), "{text}");
    }
}
