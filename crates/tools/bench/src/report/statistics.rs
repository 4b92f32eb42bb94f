//! The median of paired ratios, with its confidence interval.

use serde::Serialize;
use std::f64::consts::LN_2;
use std::fmt;

/// Probability that the true median lies beyond one given end of the interval.
const TAIL_PROBABILITY: f64 = 0.025;

#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct PairedRatio {
    pub(crate) median: f64,
    /// The median's confidence interval of 95 %. Fewer than six pairs give none.
    interval: Option<[f64; 2]>,
    pairs: usize,
}

impl PairedRatio {
    pub(crate) fn of(ratios: impl Iterator<Item = f64>) -> Option<Self> {
        let mut ratios: Vec<_> = ratios.filter(|ratio| ratio.is_finite()).collect();
        ratios.sort_by(f64::total_cmp);

        let pairs = ratios.len();
        let ends = |outside: usize| [ratios[outside], ratios[pairs - 1 - outside]];
        Some(Self {
            median: median(ratios.iter().copied())?,
            interval: values_outside(pairs).map(ends),
            pairs,
        })
    }
}

impl fmt::Display for PairedRatio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}", self.median)?;
        match self.interval {
            Some([low, high]) => write!(f, " ({low:.3} to {high:.3})"),
            None => Ok(()),
        }
    }
}

pub(crate) fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    Some(upper.midpoint(values[(values.len() - 1) / 2]))
}

/// Returns how many values lie beyond each end of the interval. As in the sign test, the number of
/// values below the true median is binomial, whatever their distribution.
fn values_outside(count: usize) -> Option<usize> {
    // The probability itself would underflow for about a thousand values.
    let mut log_probability = -LN_2 * count as f64;
    let mut tail = 0.0;
    for below in 0..count {
        tail += log_probability.exp();
        if tail > TAIL_PROBABILITY {
            return below.checked_sub(1);
        }
        log_probability += ((count - below) as f64 / (below + 1) as f64).ln();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_has_the_ranks_of_the_sign_test() {
        let of = |count: u32| PairedRatio::of((1..=count).rev().map(f64::from));
        assert!(of(0).is_none());

        for (count, expected) in [
            (5, "3.000"),
            (6, "3.500 (1.000 to 6.000)"),
            (100, "50.500 (40.000 to 61.000)"),
            (2_000, "1000.500 (956.000 to 1045.000)"),
        ] {
            assert_eq!(of(count).unwrap().to_string(), expected);
        }
    }
}
