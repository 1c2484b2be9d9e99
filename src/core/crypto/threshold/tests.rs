//! Tests threshold signatures, common coins and threshold encryption, with valid and invalid shares.
//!
//! To *deal* a key is to split it into one secret share per member. A `Base` is the curve point that a member
//! multiplies by its secret to make its share. The *stand-in* is the cheap, insecure arithmetic that replaces
//! the curve in the simulator.

use super::*;
use blstrs::{G1Affine, G2Affine};
use bytes::Bytes;
use group::CurveAffine;

/// Deals a key that needs three of five shares. The members' ids are not consecutive.
fn dealt(seed: u8) -> (PublicKeys, Vec<(NodeId, SecretShare)>) {
    deal([1, 2, 5, 9, 63].map(NodeId).into_iter().collect(), 3, &[seed; 32])
}

fn combine(keys: &PublicKeys, base: &Base, secrets: &[(NodeId, SecretShare)]) -> Option<Combined> {
    let mut combiner = Combiner::default();
    secrets.iter().for_each(|(id, secret)| combiner.add(*id, secret.share(base)));
    combiner.combine(keys, base, |id, _| panic!("the share of {id:?} is valid"))
}

#[test]
fn any_three_shares_give_the_same_signature_and_two_give_none() {
    let ((keys, secrets), base) = (dealt(1), Base::of_message(b"m"));
    let signature = combine(&keys, &base, &secrets[..3]).unwrap();
    assert_eq!(combine(&keys, &base, &secrets[2..]), Some(signature));
    assert_eq!(combine(&keys, &base, &secrets[..2]), None);
    assert_eq!(combine(&PublicKeys { needed: 2, ..keys.clone() }, &base, &secrets[..2]), None);
    assert_ne!(combine(&keys, &Base::of_message(b"n"), &secrets), Some(signature));
}

#[test]
fn the_library_accepts_a_combined_signature_as_a_plain_one() {
    use blst::min_sig::{PublicKey, Signature};
    let (keys, secrets) = dealt(1);
    let signature =
        Signature::from_bytes(&combine(&keys, &Base::of_message(b"m"), &secrets).unwrap().0).unwrap();
    let key = PublicKey::from_bytes(&keys.combined.to_compressed()).unwrap();
    let verify = |message| signature.verify(true, message, MESSAGE_DOMAIN, &[], &key, true);
    assert_eq!(verify(b"m"), blst::BLST_ERROR::BLST_SUCCESS);
    assert_eq!(verify(b"n"), blst::BLST_ERROR::BLST_VERIFY_FAIL);
}

#[test]
fn invalid_shares_are_reported_once_and_do_not_change_the_result() {
    let ((keys, secrets), base) = (dealt(1), Base::of_message(b"m"));
    let with_x =
        |x: u8| Share(std::array::from_fn(|at| [0x80, 0, x][usize::from(0 < at) + usize::from(at == 47)]));
    // Find a curve point outside the subgroup. The simulator's stand-in for the curve has no such point.
    let outside_subgroup = (1..=255).map(with_x).find(|share| share.point().is_some()).unwrap_or(with_x(0));
    let identity = Share(G1Affine::identity().to_compressed());
    for bad in [
        secrets[1].1.share(&base),
        secrets[0].1.share(&Base::of_message(b"n")),
        Share([0xff; 48]),
        outside_subgroup,
        identity,
        secrets[0].1.share(&base).negated(),
    ] {
        let (mut combiner, mut reported, mut results) = (Combiner::default(), Vec::new(), Vec::new());
        combiner.add(secrets[0].0, bad);
        for (id, secret) in &secrets {
            combiner.add(*id, secret.share(&base));
            results.push(combiner.combine(&keys, &base, |id, share| reported.push((id, share))));
        }
        let expected = combine(&keys, &base, &secrets);
        assert_eq!(results, [None, None, None, expected, expected]);
        assert_eq!(reported, [(secrets[0].0, bad)]);
    }
}

/// `combine_with` compares shares with each other before it falls back on pairings. Keys with a wrong
/// combined key would fail every pairing check, so a result from them shows that no pairing was needed.
#[test]
fn shares_that_agree_need_no_pairing_and_others_are_verified() {
    let base = Base::of_message(b"m");
    for needed in 1..=7 {
        let ids = [1, 2, 5, 9, 63, 62, 31, 17, 43, 50, 23, 37, 11].map(NodeId);
        let (keys, secrets) = deal(ids[..2 * needed - 1].iter().copied().collect(), needed, &[1; 32]);
        let expected = combine(&keys, &base, &secrets);
        let run = |keys: &PublicKeys, bad: Option<usize>| {
            let (mut combiner, mut reported) = (Combiner::default(), Vec::new());
            for (at, (id, secret)) in secrets.iter().enumerate() {
                combiner.add(
                    *id,
                    if bad == Some(at) { secret.share(&base).negated() } else { secret.share(&base) },
                );
            }
            (combiner.combine_with(keys, &base, |id, _| reported.push(id)), reported)
        };
        assert_eq!(run(&keys, None), (expected, vec![]));
        if needed <= 4 {
            let refuses_pairings = PublicKeys { combined: G2::generator(), ..keys.clone() };
            assert_eq!(run(&refuses_pairings, None), (expected, vec![]));
        }
        if 1 < needed {
            assert_eq!(run(&keys, Some(0)), (expected, vec![secrets[0].0]));
            assert_eq!(run(&keys, Some(secrets.len() - 1)), (expected, vec![]));
        }
    }
}

#[test]
fn a_share_with_a_part_of_small_order_does_not_change_the_result() {
    let (keys, secrets) = deal([1, 2, 5].map(NodeId).into_iter().collect(), 2, &[1; 32]);
    let base = Base::of_message(b"m");
    // The point (0, 2) has order 3, and the comparison multiplies the first share by 3.
    let (zero, one) = (G1Affine::identity().x(), G1Affine::generator().x().pow_vartime([0]));
    let small = G1::Curve(G1Affine::from_raw_unchecked(zero, one + one, false));
    assert!(G1::integer_sum(&[(small, 3)]).is_identity() && !small.is_identity());
    let altered = G1::integer_sum(&[(secrets[0].1.share(&base).point().unwrap(), 1), (small, 1)]);
    let mut combiner = Combiner::default();
    combiner.add(secrets[0].0, Share(altered.to_compressed()));
    secrets.iter().for_each(|(id, secret)| combiner.add(*id, secret.share(&base)));
    assert_eq!(combiner.combine_with(&keys, &base, |_, _| ()), combine(&keys, &base, &secrets));
}

#[test]
fn the_coin_takes_both_values() {
    let (keys, secrets) = dealt(1);
    let heads =
        (0..32).filter(|round| combine(&keys, &Base::of_message(&[*round]), &secrets[..3]).unwrap().coin());
    assert!((8..=24).contains(&heads.count()));
}

#[test]
fn enough_shares_decrypt_a_message() {
    let (keys, secrets) = dealt(1);
    for length in [0, 1, 4096, 10_000] {
        let message = vec![7; length];
        let bytes = Bytes::from(keys.encrypt(b"label", &message, &[2; 32]));
        assert_eq!(bytes.len(), length + CIPHERTEXT_OVERHEAD_BYTES);
        assert!(!bytes.windows(4).any(|window| window == [7; 4]));
        let ciphertext = Ciphertext::verify(b"label", &bytes).unwrap();
        assert_eq!(ciphertext.decrypt(&combine(&keys, ciphertext.base(), &secrets[1..4]).unwrap()), message);
    }
}

#[test]
fn an_altered_or_relabelled_ciphertext_is_refused() {
    let bytes = dealt(1).0.encrypt(b"label", b"message", &[2; 32]);
    assert!(Ciphertext::verify(b"other", &bytes.clone().into()).is_none());
    for at in [0, 20, 47, 48, 100, 143, 144, 150] {
        let mut altered = bytes.clone();
        altered[at] ^= 0x20;
        assert!(Ciphertext::verify(b"label", &altered.into()).is_none(), "byte {at}");
        assert!(Ciphertext::verify(b"label", &bytes[..at].to_vec().into()).is_none(), "{at} bytes");
    }
    let identities =
        [&G1Affine::identity().to_compressed()[..], &G2Affine::identity().to_compressed()].concat();
    assert!(Ciphertext::verify(b"label", &identities.into()).is_none());
}

#[test]
fn keys_survive_encoding_and_a_foreign_secret_is_noticed() {
    let (keys, secrets) = dealt(1);
    let bytes = keys.encode();
    assert_eq!(PublicKeys::decode(&bytes), Some(keys.clone()));
    for length in [0, 1, 145, bytes.len() - 1, bytes.len() - 96, bytes.len() - 3 * 97] {
        assert_eq!(PublicKeys::decode(&bytes[..length]), None, "{length} bytes");
    }
    let (id, secret) = &secrets[0];
    assert!(keys.matches(*id, &SecretShare::from_bytes(&secret.to_bytes()).unwrap()));
    assert!(!keys.matches(*id, &dealt(2).1[0].1));
}

#[test]
fn the_stand_in_behaves_like_the_curve() {
    with_stand_in(|| {
        any_three_shares_give_the_same_signature_and_two_give_none();
        invalid_shares_are_reported_once_and_do_not_change_the_result();
        shares_that_agree_need_no_pairing_and_others_are_verified();
        the_coin_takes_both_values();
        enough_shares_decrypt_a_message();
        an_altered_or_relabelled_ciphertext_is_refused();
        keys_survive_encoding_and_a_foreign_secret_is_noticed();
    });
}

#[test]
fn nothing_of_the_stand_in_is_accepted_outside_it() {
    let ((keys, secrets), base) = (dealt(1), Base::of_message(b"m"));
    let (encoded, ciphertext, share) = with_stand_in(|| {
        let (keys, secrets) = dealt(1);
        (keys.encode(), keys.encrypt(b"label", b"m", &[2; 32]), secrets[0].1.share(&Base::of_message(b"m")))
    });
    assert_eq!(PublicKeys::decode(&encoded), None);
    assert!(Ciphertext::verify(b"label", &ciphertext.into()).is_none());
    assert!(!keys.verifies(secrets[0].0, &base, &share));
}
