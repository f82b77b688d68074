//! The single cases in which RediSearch 2.10.5 contradicts itself, with the right replies.
//!
//! It answers most queries of these forms rightly, so the generators keep them. Before adding a case, ask the reference for each clause
//! by itself, and combine the keys as its FT.EXPLAIN says. The result must be Larder's. A change of the generators renumbers the cases.

/// The seed, the number of the case, and the digest of the right reply.
const CORRECTIONS: &[(u64, usize, &str)] = &[
    // A negated union that contains negations lets excluded keys through.
    (1, 122_526, "ecc20"),
    (7, 24_364, "eba13"),
    // With INKEYS, a union that contains a negation loses keys.
    (1, 11_405, "0aaa0"),
    (1, 61_408, "bdebb"),
    (1, 122_519, "4e40c"),
    (7, 50_659, "8f14b"),
    (7, 104_310, "4d26d"),
    // A double negation loses keys when it is intersected.
    (1, 8_709, "8285b"),
    (1, 156_831, "b0947"),
    (7, 56_288, "e19f4"),
    (7, 140_321, "b6489"),
    (7, 151_961, "1af47"),
    // An intersection matches nothing within a TEXT field that INFIELDS or an outer field leaves out.
    (1, 80_771, "942a5"),
    (1, 125_959, "03744"),
    (7, 149_887, "d285d"),
    (7, 165_431, "8081b"),
    // A union that contains a negation loses keys when it is intersected.
    (1, 6_063, "de0f9"),
    (1, 25_645, "cc9b1"),
    (1, 129_571, "ada6a"),
    (7, 154_414, "778d4"),
    (7, 158_851, "bd5aa"),
    (7, 183_805, "1f93a"),
];

/// The digest that replaces the reference's reply to a case.
pub fn find(seed: u64, number: usize) -> Option<&'static str> {
    CORRECTIONS.iter().find(|it| (it.0, it.1) == (seed, number)).map(|it| it.2)
}
