"""GLIDE, Haystack and mem0, which are written for Valkey's search, used as their manuals show.

Usage: programs.py PORT [cluster], with the output of corpus.py as its input. With `cluster`, they use cluster clients.
"""

import json
import struct
import sys
import traceback
from typing import Any

import glide_sync as glide
from glide_sync import ft, glide_json
from haystack import Document
from haystack_integrations.components.retrievers.valkey import ValkeyEmbeddingRetriever
from haystack_integrations.document_stores.valkey import ValkeyDocumentStore
from mem0 import Memory

PORT = int(sys.argv[1])
IS_CLUSTER = sys.argv[2:] == ["cluster"]
CORPUS = json.load(sys.stdin)
NOTES, VECTORS = CORPUS["notes"], CORPUS["vectors"]
DIMENSIONS = 384
TIMEOUT_MS = 30_000


def expect(found: object, wanted: object) -> None:
    assert found == wanted, f"{found!r} instead of {wanted!r}"


def blob(text: str) -> bytes:
    return struct.pack(f"<{DIMENSIONS}f", *VECTORS[text])


def connect() -> Any:
    options: Any = {"addresses": [glide.NodeAddress("127.0.0.1", PORT)], "request_timeout": TIMEOUT_MS}
    if IS_CLUSTER:
        return glide.GlideClusterClient.create(glide.GlideClusterClientConfiguration(**options))
    return glide.GlideClient.create(glide.GlideClientConfiguration(**options))


def refusal(call: Any, *args: Any) -> str:
    try:
        return f"no error, but {call(*args)}"
    except glide.RequestError as error:
        return str(error)


def glide_search() -> None:
    client = connect()
    for call in (ft.info, ft.dropindex):
        assert "not found in database" in refusal(call, client, "notes")
    graph = glide.VectorFieldAttributesHnsw(DIMENSIONS, glide.DistanceMetricType.COSINE, glide.VectorType.FLOAT32)
    schema: Any = [glide.TagField("topic"), glide.NumericField("rank"), glide.TextField("text")]
    schema.append(glide.VectorField("v", glide.VectorAlgorithm.HNSW, graph))
    ft.create(client, "notes", schema, glide.FtCreateOptions(glide.DataType.HASH, ["note:"]))
    for note in NOTES:
        fields = {"topic": note["topic"], "rank": str(note["rank"]), "text": note["text"], "v": blob(note["text"])}
        client.hset(f"note:{note['rank']}", fields)
    expect(set(ft.list(client)), {b"notes"})
    expect(ft.info(client, "notes")[b"num_docs"], len(NOTES))
    for note in NOTES:
        options = glide.FtSearchOptions(params={"q": blob(note["question"])}, return_fields=[glide.ReturnField("text")])
        found: Any = ft.search(client, "notes", "*=>[KNN 1 @v $q]", options)
        expect([fields[b"text"].decode() for fields in found[1].values()], [note["text"]])
    expect(ft.search(client, "notes", "@topic:{food} @rank:[2 +inf]", None)[0], 2)
    count = glide.FtAggregateGroupBy(["@topic"], [glide.FtAggregateReducer("COUNT", [], "notes")])
    groups = ft.aggregate(client, "notes", "@rank:[0 5]", glide.FtAggregateOptions(clauses=[count]))
    expect({group[b"topic"]: group[b"notes"] for group in groups}, {b"food": b"4", b"nature": b"2"})
    ft.dropindex(client, "notes")
    client.close()


def glide_documents() -> None:
    client = connect()
    for key in "abc":
        glide_json.set(client, key, "$", '{"visits": 1, "cart": []}')
        expect(glide_json.type(client, key, "$.cart"), [b"array"])
        expect(glide_json.numincrby(client, key, "$.visits", 2), b"[3]")
        client.delete([key])
        expect(glide_json.arrlen(client, key, "$.cart"), None)
    client.close()


def haystack() -> None:
    store = ValkeyDocumentStore(
        [("127.0.0.1", PORT)],
        cluster_mode=IS_CLUSTER,
        request_timeout=TIMEOUT_MS,
        index_name="haystack",
        embedding_dim=DIMENSIONS,
        metadata_fields={"topic": str, "rank": int},
    )
    documents = [
        Document(content=it["text"], embedding=VECTORS[it["text"]], meta={"topic": it["topic"], "rank": it["rank"]})
        for it in NOTES
    ]
    expect(store.write_documents(documents), len(NOTES))
    expect(store.count_documents(), len(NOTES))
    retriever = ValkeyEmbeddingRetriever(document_store=store, top_k=2)
    for note in NOTES:
        best, second = retriever.run(VECTORS[note["question"]])["documents"]
        expect(best.content, note["text"])
        assert 0 < best.score < second.score
    other_topic = {"field": "meta.topic", "operator": "!=", "value": "food"}
    early = {"field": "meta.rank", "operator": "<", "value": 6}
    found = store.filter_documents({"operator": "AND", "conditions": [other_topic, early]})
    expect(sorted(document.meta["rank"] for document in found), [4, 5])
    expect(store.delete_by_filter(early), 6)
    expect(store.count_documents(), len(NOTES) - 6)
    store.delete_all_documents()
    store.close()


class Embedder:
    def embed(self, text: str, *_: Any) -> list[float]:
        return VECTORS[text]


def mem0() -> None:
    store = {"valkey_url": f"valkey://127.0.0.1:{PORT}", "collection_name": "memories", "cluster_mode": IS_CLUSTER}
    # Its default providers want a key, but are never called: the embedder is replaced, and `infer=False` needs no language model.
    unused = {"provider": "openai", "config": {"api_key": "unused"}}
    memory = Memory.from_config(
        {
            "vector_store": {"provider": "valkey", "config": store | {"embedding_model_dims": DIMENSIONS}},
            "embedder": unused,
            "llm": unused,
            "history_db_path": ":memory:",
        }
    )
    memory.embedding_model = Embedder()
    for note in NOTES:
        memory.add(note["text"], user_id=f"likes-{note['topic']}", infer=False)
    for note in NOTES:
        found = memory.search(note["question"], filters={"user_id": f"likes-{note['topic']}"}, top_k=1)
        expect([result["memory"] for result in found["results"]], [note["text"]])
    expect(len(memory.get_all(filters={"user_id": "likes-food"})["results"]), 4)
    memory.delete_all(user_id="likes-food")
    expect(memory.get_all(filters={"user_id": "likes-food"})["results"], [])
    memory.vector_store.delete_col()


def main() -> int:
    checks = [glide_search, glide_documents, haystack, mem0]
    failed = []
    for check in checks:
        try:
            check()
        except Exception:  # noqa: BLE001 - one program must not hide the results of the others
            traceback.print_exc(limit=-4)
            failed.append(check.__name__)
    print(f"failed: {', '.join(failed)}" if failed else "GLIDE, Haystack and mem0 work")
    return len(failed)


if __name__ == "__main__":
    sys.exit(main())
