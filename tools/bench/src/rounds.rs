//! Runs contenders in alternating rounds, so that a drift in the machine's speed favors none.

use std::time::Duration;

use anyhow::Result;

use crate::{load::LoadSample, report};

/// Measures one round of the given duration.
pub(crate) type Contender<'a> = Box<dyn FnMut(Duration) -> Result<LoadSample> + 'a>;

/// The samples of each contender. The figures of an absent contender are NaN.
pub(crate) struct Rounds(Vec<Vec<LoadSample>>);

impl Rounds {
    pub(crate) fn run(mut contenders: Vec<Contender>, rounds: u8, time: Duration) -> Result<Self> {
        for warm_up in &mut contenders {
            warm_up(time / 2)?;
        }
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

    pub(crate) fn median(&self, contender: usize, figure: fn(&LoadSample) -> f64) -> f64 {
        median(self.samples(contender).map(figure).collect())
    }

    pub(crate) fn rate(&self, contender: usize) -> f64 {
        self.median(contender, |sample| sample.rate)
    }

    /// Divides the first contender's figure by another's in each round, and returns the median.
    pub(crate) fn ratio_of(&self, other: usize, figure: fn(&LoadSample) -> f64) -> f64 {
        let pairs = self.samples(0).zip(self.samples(other));
        median(pairs.map(|(ours, theirs)| figure(ours) / figure(theirs)).collect())
    }

    pub(crate) fn ratio(&self, other: usize) -> f64 {
        self.ratio_of(other, |sample| sample.rate)
    }

    /// Prints a row with the rates of two contenders and their ratio.
    pub(crate) fn print(&self, name: &str) {
        report::row(name, &[self.rate(0), self.rate(1), self.ratio(1)]);
    }

    fn samples(&self, contender: usize) -> impl Iterator<Item = &LoadSample> {
        self.0.get(contender).into_iter().flatten()
    }
}

pub(crate) fn geometric_mean(numbers: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = numbers.len() as f64;
    (numbers.map(f64::ln).sum::<f64>() / count).exp()
}

fn median(mut numbers: Vec<f64>) -> f64 {
    numbers.sort_by(f64::total_cmp);
    let at = |index: usize| numbers.get(index).copied().unwrap_or(f64::NAN);
    f64::midpoint(at(numbers.len().saturating_sub(1) / 2), at(numbers.len() / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_pair_the_rounds_and_omit_the_warm_up() {
        let contender = |rates: [f64; 4]| -> Contender {
            let mut rates = rates.into_iter();
            Box::new(move |_| LoadSample::with_rate(rates.next().unwrap()))
        };
        let contenders = vec![contender([99.0, 1.0, 4.0, 9.0]), contender([99.0, 2.0, 8.0, 1.0])];
        let rounds = Rounds::run(contenders, 3, Duration::ZERO).unwrap();
        assert_eq!([rounds.rate(0), rounds.rate(1), rounds.ratio(1)], [4.0, 2.0, 0.5]);
        assert!(rounds.ratio(2).is_nan());
        assert!((geometric_mean([0.5, 8.0].into_iter()) - 2.0).abs() < 1e-9);
    }
}
