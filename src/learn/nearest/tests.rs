//! Tests vector quantisation and the HNSW graph. A *code* is a quantised vector, from which the quantiser
//! computes a lower and an upper bound on the exact distance to a query (`target`).

use super::*;
use crate::aggregate::simd::InstructionSet;
use crate::distance::{Kernel, Metric, normalize};
use quorate_core::base::Prng;

fn uniform(prng: &mut Prng) -> f32 {
    prng.below(1 << 24) as f32 / (1 << 23) as f32 - 1.0
}

fn doubles(vector: &[f32]) -> Vec<f64> {
    vector.iter().map(|value| f64::from(*value)).collect()
}

#[test]
fn the_bounds_hold_for_any_vectors_and_instruction_set() {
    let prng = &mut Prng::from_seed(1);
    for round in 0..30_000 {
        let metric = [Metric::L2, Metric::InnerProduct, Metric::Cosine][round % 3];
        let len = if round < 9 { 32_768 } else { [1, 2, 3, 7, 33, 100, 384][prng.below(7) as usize] };
        let vector = |prng: &mut Prng| {
            let scale = [0.0, 1e-42, 1e-25, 1e-3, 1.0, 1.0, 1.0, 1e6, 9e14, 1e30][prng.below(10) as usize];
            let (offset, is_sparse) = ([0.0, 0.0, 1000.0][prng.below(3) as usize], prng.chance(1, 4));
            Vec::from_iter(
                (0..len)
                    .map(|at| if is_sparse && at % 50 != 0 { 0.0 } else { scale * (offset + uniform(prng)) }),
            )
        };
        let mut a = vector(prng);
        let mut b = match prng.below(4) {
            0 => a.clone(),
            1 => a.iter().map(|value| value * (1.0 + 1e-4 * uniform(prng))).collect(),
            _ => vector(prng),
        };
        if metric == Metric::Cosine {
            normalize(&mut a);
            normalize(&mut b);
        }
        let (mut quantizer, exact) =
            (Quantizer::new(metric, len), f64::from(Kernel::new(metric).distance(&a, &b)));
        let (target, code) = (quantizer.target(doubles(&a)), quantizer.encode(doubles(&b)));
        let [low, high] = quantizer.bounds(&target, &code, 1.0);
        assert!(low <= exact && exact <= high, "round {round}: {low} {exact} {high}");
        for instructions in InstructionSet::available() {
            quantizer.instructions = instructions;
            assert_eq!(quantizer.encode(doubles(&b)), code);
            assert_eq!(quantizer.bounds(&target, &code, 1.0), [low, high]);
            for limit in [low, exact, f64::INFINITY] {
                let (mut seen, codes) = (None, [(7, &code[..])].into_iter());
                quantizer.scan(&target, codes, (limit, 1.0), |number, bounds| seen = Some((number, bounds)));
                assert_eq!(seen, Some((7, [low, high])), "round {round}: {limit}");
            }
        }
    }
}

#[test]
fn one_large_value_does_not_widen_the_bounds() {
    let (prng, quantizer) = (&mut Prng::from_seed(2), Quantizer::new(Metric::Cosine, 1536));
    let [a, b] = [(); 2].map(|()| {
        let mut vector = Vec::from_iter((0..1536).map(|at| if at == 194 { 20.0 } else { uniform(prng) }));
        normalize(&mut vector);
        doubles(&vector)
    });
    let [low, high] = quantizer.bounds(&quantizer.target(a), &quantizer.encode(b), 1.0);
    assert!(high - low < 0.02, "{low} {high}");
}

#[test]
fn a_snapshot_of_pages_does_not_change() {
    let mut pages = Pages::<u32>::new(2, 64 + pages::ARC_BYTES);
    (0..100).for_each(|row| pages.get_mut(row).fill(row));
    let snapshot = pages.clone();
    pages.get_mut(50).fill(0);
    pages.release(9, |rows| rows == (8..16));
    assert!((0..100).all(|row| snapshot.get(row) == Some(&[row; 2])));
    assert_eq!([7, 8, 50].map(|row| pages.get(row)), [Some(&[7; 2][..]), None, Some(&[0; 2])]);
}

/// Inserts or repairs the rows `items` in the graph, on four threads.
fn run(graph: &Graph, rows: &Rows, operation: Operation, items: Vec<u32>) {
    let batch = Batch::new(graph, rows, operation, items);
    std::thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(|| while batch.step() {})));
    assert!(batch.is_finished());
}

#[test]
fn a_graph_that_threads_have_built_and_repaired_finds_the_nearest_with_and_without_a_filter() {
    const COUNT: u32 = 6000;
    let (prng, quantizer) = (&mut Prng::from_seed(3), Quantizer::new(Metric::L2, 12));
    let mut point = || Vec::from_iter((0..12).map(|_| f64::from(uniform(prng))));
    let (mut rows, mut graph) = (Rows::new(quantizer), Graph::new(16, 100));
    graph.reserve(COUNT);
    for row in 0..COUNT {
        rows.codes.get_mut(row).copy_from_slice(&quantizer.encode(point()));
        rows.set_owner(row, Some(row));
    }
    run(&graph, &rows, Operation::Insert, (0..COUNT).collect());
    for (deleted, every) in [(0u32, 1u32), (0, 5), (COUNT / 2, 1), (COUNT / 2, 5)] {
        (0..deleted).for_each(|row| rows.set_owner(row, None));
        run(&graph, &rows, Operation::Repair, (deleted..COUNT).collect());
        assert!((deleted..COUNT).all(|row| graph.links(0, row).all(|link| deleted <= link)));
        graph.set_entry(Graph::highest(COUNT, |row| deleted <= row));
        let mut hits = 0;
        for _ in 0..50 {
            let (target, mut accepts) = (quantizer.target(point()), |owner: u32| owner.is_multiple_of(every));
            let filter = (1 < every).then_some(&mut accepts as &mut dyn FnMut(u32) -> bool);
            let found = graph.search(&rows, &target, Reach { breadth: 64, radius: 0.0 }, filter);
            let mut all = Vec::from_iter((deleted..COUNT).filter(|row| row % every == 0));
            all.sort_by_key(|row| {
                walk::Near::new(quantizer.estimate(&target, rows.codes.get(*row).unwrap()), 0)
            });
            assert!(
                found.is_reliable && found.distances < 2000 && found.owners.iter().all(|it| all.contains(it))
            );
            hits += all[..10].iter().filter(|row| found.owners.contains(row)).count();
        }
        assert!(480 <= hits, "{hits} of 500 without {deleted}, of every {every}");
    }
}
