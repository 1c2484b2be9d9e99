//! Tests the rules for robust aggregation of vectors against their definitions, across instruction sets, and
//! under extreme inputs.
//!
//! `faulty` (f) is the number of Byzantine vectors that a rule tolerates. Optional stages precede a rule:
//! clipping to a radius (`clip`), adaptive robust clipping (`arc`), averaging in buckets (`bucket`), and
//! nearest-neighbour mixing (`nnm`).

use super::simd::InstructionSet;
use super::*;

type Vector = Vec<f64>;

/// Values from -1 to 1 plus `offset`, with a different spread for each vector.
fn vectors(count: usize, dimension: usize, offset: f32) -> Vec<Vec<f32>> {
    let mut state = (count * 1000 + dimension) as u64;
    let mut draw = || {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (state >> 40) as f32 / (1 << 23) as f32 - 1.0
    };
    let vector = |_| {
        let spread = 0.75 + draw() / 4.0;
        (0..dimension).map(|_| offset + spread * draw()).collect()
    };
    (0..count).map(vector).collect()
}

fn slices(vectors: &[Vec<f32>]) -> Vec<&[f32]> {
    vectors.iter().map(Vec::as_slice).collect()
}

/// The rules that `reference` implements, each with and without mixing and clipping.
fn methods(faulty: usize) -> impl Iterator<Item = Method> {
    let variants = move |rule| {
        [(false, None), (true, None), (false, Some(5.0)), (true, Some(5.0))].map(|(nnm, clip)| Method {
            rule,
            faulty,
            nnm,
            clip,
        })
    };
    let with_reference = Rule::ALL.into_iter().take_while(|rule| *rule != Rule::Mda);
    with_reference.flat_map(variants).filter(|method| method.check(VECTORS_MAX).is_ok())
}

/// Every rule with several combinations of stages, each given as (nnm, clip, arc, bucket). They suit 7
/// vectors with f = 1, and 11 with f = 2. The Python package compares the rules from `Mda` on with their
/// definitions and with the ByzFL library.
fn pipelines(faulty: usize) -> impl Iterator<Item = Pipeline> {
    let stages = [
        (false, None, false, 1),
        (true, None, false, 1),
        (false, Some(5.0), false, 1),
        (true, Some(5.0), false, 1),
        (false, None, true, 1),
        (false, None, false, 2),
        (true, Some(5.0), true, 2),
    ];
    let variants = move |rule| {
        stages.map(|(nnm, clip, arc, bucket)| Pipeline {
            rule,
            faulty,
            nnm,
            clip,
            arc,
            bucket,
            seed: 7,
            trusted: usize::from(rule == Rule::Monna),
        })
    };
    Rule::ALL.into_iter().flat_map(variants).filter(move |method| method.check_limits(3 + 4 * faulty).is_ok())
}

fn widen(vector: &[f32]) -> Vector {
    vector.iter().map(|value| f64::from(*value)).collect()
}

fn distance(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| (a - b) * (a - b)).sum::<f64>().sqrt()
}

fn sorted_by<T>(mut items: Vec<T>, key: impl Fn(&T) -> f64) -> Vec<T> {
    items.sort_by(|a, b| key(a).total_cmp(&key(b)));
    items
}

fn average(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

fn by_coordinate(vectors: &[Vector], rule: impl Fn(Vector) -> f64) -> Vector {
    (0..vectors[0].len())
        .map(|at| rule(sorted_by(vectors.iter().map(|vector| vector[at]).collect(), |value| *value)))
        .collect()
}

/// The rules as the papers state them, in double precision.
fn reference(
    Method { rule, faulty: f, nnm, clip }: Method,
    mut all: Vec<Vector>,
    previous: &[f64],
) -> Vector {
    let (n, zero) = (all.len(), vec![0.0; previous.len()]);
    let mean = |vectors: &[Vector]| by_coordinate(vectors, |values| average(&values));
    let median = |values: &[f64]| (values[(values.len() - 1) / 2] + values[values.len() / 2]) / 2.0;
    let clipped = |vector: &Vector, center: &[f64]| -> Vector {
        let scale = clip.map_or(1.0, |radius| (radius / distance(vector, center)).min(1.0));
        vector.iter().zip(center).map(|(value, center)| center + (value - center) * scale).collect()
    };
    let by_score = |vectors: &[Vector]| {
        let squares = |one: &Vector| {
            sorted_by(vectors.iter().map(|other| distance(one, other).powi(2)).collect(), |value| *value)
        };
        let score = |one| squares(one).iter().skip(1).take(vectors.len().saturating_sub(f + 2).max(1)).sum();
        let scores: Vector = vectors.iter().map(score).collect();
        sorted_by((0..vectors.len()).collect(), |at| scores[*at])
    };
    if rule != Rule::CenteredClip {
        all = all.iter().map(|vector| clipped(vector, &zero)).collect();
    }
    if nnm {
        all = all
            .iter()
            .map(|one| mean(&sorted_by(all.clone(), |other| distance(one, other))[..n - f]))
            .collect();
    }
    match rule {
        Rule::Mean => mean(&all),
        Rule::Median => by_coordinate(&all, |values| median(&values)),
        Rule::TrimmedMean => by_coordinate(&all, |values| average(&values[f..n - f])),
        Rule::Krum => all[by_score(&all)[0]].clone(),
        Rule::MultiKrum => {
            mean(&by_score(&all)[..n - f].iter().map(|at| all[*at].clone()).collect::<Vec<_>>())
        }
        Rule::CenteredClip => mean(&all.iter().map(|vector| clipped(vector, previous)).collect::<Vec<_>>()),
        Rule::GeometricMedian => (0..200).fold(mean(&all), |point, _| {
            let weights: Vector =
                all.iter().map(|vector| 1.0 / distance(vector, &point).max(1e-12)).collect();
            let at =
                |at: usize| all.iter().zip(&weights).map(|(vector, weight)| vector[at] * weight).sum::<f64>();
            (0..point.len()).map(|index| at(index) / weights.iter().sum::<f64>()).collect()
        }),
        Rule::Bulyan => {
            let chosen: Vec<Vector> = (0..n - 2 * f).map(|_| all.remove(by_score(&all)[0])).collect();
            by_coordinate(&chosen, |values| {
                average(&sorted_by(values.clone(), |value| (value - median(&values)).abs())[..n - 4 * f])
            })
        }
        _ => unreachable!("{rule:?} has its reference in the Python package"),
    }
}

#[test]
fn every_rule_agrees_with_its_definition() {
    for (count, faulty, dimension, offset) in
        [(12, 2, 300, 0.0), (11, 2, 40, 100.0), (3, 0, 256, 0.0), (7, 1, 2400, 0.0)]
    {
        let all = vectors(count + 1, dimension, offset);
        let (previous, inputs) = all.split_first().unwrap();
        for method in methods(faulty) {
            let outcome = aggregate(method, &slices(inputs), Some(previous)).unwrap();
            let expected =
                reference(method, inputs.iter().map(|input| widen(input)).collect(), &widen(previous));
            let got = widen(&outcome.vector);
            let error =
                got.iter().zip(&expected).map(|(a, b)| (a - b).abs() / b.abs().max(1.0)).fold(0.0, f64::max);
            assert!(error < 1e-5, "{method:?}, n = {count}: {error}");
            for (input, reported) in inputs.iter().zip(&outcome.distances) {
                assert!((distance(&widen(input), &got) - reported).abs() <= 1e-5 * reported);
            }
        }
    }
}

#[test]
fn the_bits_depend_neither_on_the_instruction_set_nor_on_the_steps() {
    let mut inputs = vectors(11, 2500, 0.5);
    inputs[3][..300].fill(f32::MAX);
    inputs
        .iter_mut()
        .enumerate()
        .for_each(|(at, input)| input[400..402].copy_from_slice(&[[0.0, -0.0][at % 2], 1e-42]));
    for method in pipelines(2) {
        let run = |instructions, coordinates| {
            let mut job = Aggregation::of(method, 11, 2500).unwrap();
            job.instructions = instructions;
            let outcome = (0..).find_map(|_| job.step(&slices(&inputs), None, coordinates)).unwrap();
            let values = widen(&outcome.vector).into_iter().chain(outcome.distances).chain(outcome.weights);
            values.map(f64::to_bits).collect::<Vec<_>>()
        };
        let portable = run(InstructionSet::Portable, 1);
        InstructionSet::available()
            .for_each(|set| assert!(run(set, 1000) == portable, "{method:?}, {set:?}"));
    }
}

#[test]
fn huge_values_move_no_robust_rule_far() {
    for huge in [[1e30, 1e30], [f32::MAX, f32::MIN], [f32::MAX, f32::MAX], [1e19, -1e10]] {
        let mut inputs = vectors(11, 40, 0.0);
        (inputs[0], inputs[5]) = (vec![huge[0]; 40], vec![huge[1]; 40]);
        for method in pipelines(2) {
            let Outcome { vector, distances, weights } = run(method, &slices(&inputs), None, true).unwrap();
            assert!(widen(&vector).iter().chain(&distances).chain(&weights).all(|value| value.is_finite()));
            if method.rule != Rule::Mean || method.clip.is_some() || method.arc {
                assert!(vector.iter().all(|value| value.abs() <= 1.0), "{method:?}, {huge:?}");
                assert!(weights[0] < 1e-6 && weights[5] < 1e-6, "{method:?}, {huge:?}: {weights:?}");
            }
        }
    }
}

#[test]
fn equal_vectors_give_that_vector_and_the_weights_add_up() {
    let inputs = vec![vec![0.0, -2.0, 3.0]; 7];
    for method in pipelines(1) {
        let outcome = run(method, &slices(&inputs), None, true).unwrap();
        assert!(distance(&widen(&outcome.vector), &widen(&inputs[0])) < 1e-6, "{method:?}");
        assert!((outcome.weights.iter().sum::<f64>() - 1.0).abs() < 1e-9, "{method:?}");
    }
}

#[test]
fn every_rule_finds_a_value_that_is_not_finite() {
    for (vector, index, value) in
        [(0, 0, f32::NAN), (3, 299, f32::INFINITY), (10, 255, f32::NEG_INFINITY), (9, 7, f32::NAN)]
    {
        let mut inputs = vectors(11, 300, 0.0);
        inputs[vector][index] = value;
        for method in pipelines(2) {
            let error = run(method, &slices(&inputs), None, false).unwrap_err();
            assert!(run(method, &slices(&inputs), None, true).is_err());
            assert!(matches!(error, Error::NotFinite { index: found, .. } if found == index), "{method:?}");
        }
    }
}

#[test]
fn the_sorting_network_sorts_every_input_of_zeros_and_ones() {
    for count in 1..=12 {
        let network = kernels::sorting_network(count);
        for bits in 0..1u32 << count {
            let mut values: Vec<u32> = (0..count).map(|at| bits >> at & 1).collect();
            network.iter().for_each(|&(low, high)| {
                if values[high] < values[low] {
                    values.swap(low, high)
                }
            });
            assert!(values.is_sorted());
        }
    }
}

#[test]
fn invalid_input_is_refused_with_its_value_and_the_limit() {
    let method = |rule| Method { rule, faulty: 1, nnm: false, clip: None };
    let error = |method, vectors: &[&[f32]]| aggregate(method, vectors, None).unwrap_err().to_string();
    let one: &[f32] = &[1.0, 2.0];
    assert!(
        error(method(Rule::Bulyan), &[one; 6])
            .starts_with("bulyan needs n >= 4f + 3, which is 7 for f = 1, but n is 6")
    );
    assert!(error(method(Rule::Krum), &[one; 4]).contains("2f + 3"));
    assert!(error(method(Rule::Mean), &[]).contains("but n is 0"));
    assert!(error(method(Rule::Mean), &[one; 257]).contains("the limit is 256"));
    assert!(error(method(Rule::CenteredClip), &[one; 3]).contains("needs a radius"));
    assert!(error(Method { clip: Some(f64::NAN), ..method(Rule::Mean) }, &[one; 3]).contains("is NaN"));
    assert!(error(method(Rule::Median), &[one, one, &[1.0]]).contains("has 1 values, but 2"));
    assert!(
        error(method(Rule::Median), &[one, one, &[1.0, f32::INFINITY]])
            .contains("value 1 of a vector is inf")
    );
    assert!(
        error(Method { faulty: 100, ..method(Rule::Smea) }, &[one; 256]).contains("would search too long")
    );
    assert_eq!(Rule::named("Multi-Krum"), Some(Rule::MultiKrum));
}
