//! Runs contenders in alternating rounds, so that a drift in the machine's speed favors none.

use std::time::Duration;

use anyhow::Result;

use crate::{load::LoadSample, results::Cell};

/// Measures one round of the given duration.
pub(crate) type Contender<'a> = Box<dyn FnMut(Duration) -> Result<LoadSample> + 'a>;

/// The samples of each contender. An absent contender has none.
pub(crate) struct Rounds(Vec<Vec<LoadSample>>);

impl Rounds {
    pub(crate) fn run(mut contenders: Vec<Contender>, rounds: u8, time: Duration) -> Result<Self> {
        for warm_up in &mut contenders {
            warm_up(time / 4)?;
        }
        Self::without_warm_up(contenders, rounds, time)
    }

    pub(crate) fn without_warm_up(
        mut contenders: Vec<Contender>,
        rounds: u8,
        time: Duration,
    ) -> Result<Self> {
        let mut samples = vec![Vec::new(); contenders.len()];
        let mut turns: Vec<_> = contenders.iter_mut().zip(&mut samples).collect();
        for _ in 0..rounds {
            for (contender, samples) in &mut turns {
                samples.push(contender(time)?);
            }
            turns.reverse();
        }
        Ok(Self(samples))
    }

    pub(crate) fn rate(&self, contender: usize) -> Cell {
        Cell::Median(self.samples(contender).map(|sample| sample.rate).collect())
    }

    pub(crate) fn p99_ms(&self, contender: usize) -> Cell {
        Cell::Range(self.samples(contender).map(|sample| sample.latency_ms(99.0)).collect())
    }

    /// Divides one contender's rate by another's in each round.
    pub(crate) fn ratio(&self, ours: usize, theirs: usize) -> Cell {
        let pairs = self.samples(ours).zip(self.samples(theirs));
        Cell::Ratio(pairs.map(|(ours, theirs)| ours.rate / theirs.rate).collect())
    }

    /// Returns the rates of two contenders and their ratio.
    pub(crate) fn comparison(&self, ours: usize, theirs: usize) -> [Cell; 3] {
        [self.rate(ours), self.rate(theirs), self.ratio(ours, theirs)]
    }

    fn samples(&self, contender: usize) -> impl Iterator<Item = &LoadSample> {
        self.0.get(contender).into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::PartResults;

    #[test]
    fn ratios_pair_the_rounds_and_omit_the_warm_up() {
        let contender = |rates: [f64; 4]| -> Contender {
            let mut rates = rates.into_iter();
            Box::new(move |_| LoadSample::with_rate(rates.next().unwrap()))
        };
        let contenders = vec![contender([99.0, 1.0, 4.0, 9.0]), contender([99.0, 2.0, 8.0, 1.0])];
        let rounds = Rounds::run(contenders, 3, Duration::ZERO).unwrap();
        let row = |peer| PartResults::default().add("", rounds.comparison(0, peer).into());
        assert_eq!(row(1), ["4.0", "2.0", "0.50 (0.50–9.0)"]);
        assert_eq!(row(2), ["4.0", "", ""]);
    }
}
