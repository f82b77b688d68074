"""The scenes that Rust, Python and Node all play, alone and against each other."""

import unittest

from stage import DOUBLES, LANGUAGES, each, worker


def partners(one):
    # A client in memory shares nothing with other processes.
    for kind in [one.kind] if one.kind in DOUBLES else LANGUAGES:
        one.open()
        yield one if kind == one.kind else worker(kind).open(one.name)


class Shared(unittest.TestCase):
    @each([*LANGUAGES, *DOUBLES])
    def test_entries_and_invalidations_are_shared(self, one):
        for other in partners(one):
            one.loads("k", 1)
            other.hits("k", 1)
            other.tell("invalidate k")
            one.loads("k", "none")
            other.hits("k", "none")
            one.loads("tagged", 1, "t")
            other.tell("tag unrelated")
            one.hits("tagged", 1, "t")
            other.tell("tag t")
            other.loads("tagged", 2, "t")
            one.tell("get tagged 1 t")
            assert one.answer_all(2)[1] == ["2"]

    @each(LANGUAGES)
    def test_a_crowd_in_all_languages_causes_one_load(self, one):
        one.open().tell("get k 50")
        one.expect("load")
        others = [worker(kind).open(one.name) for kind in LANGUAGES if kind != one.kind]
        for other in others:
            other.tell("get k 50")
        one.tell("answer 1")
        for member in [one, *others]:
            member.expect("got" + " 1" * 50)

    @each([*LANGUAGES, *DOUBLES])
    def test_a_call_after_an_invalidation_does_not_get_an_older_load(self, one):
        for other in partners(one):
            for key, tag, invalidation in [("a", "", "invalidate a"), ("b", "t", "tag t")]:
                one.begin(key, tag)
                other.tell(invalidation)
                one.tell(f"get {key} 3 {tag}")
                one.tell("answer 1")
                results = [one.answer_all(2)[1], one.answer_all(2)[1]]
                assert ["2"] * 3 in results, results
                one.hits(key, 2, tag)
