"""Prints the notes that the programs store, a question for each, and the embeddings of both, as JSON.

It needs tests/search in PYTHONPATH. No question shares a noun or a verb with its note, so only a real model finds the answer.
"""

import json

from embed import embed

NOTES = [
    ("food", "Knead the dough and bake it until the crust is golden.", "How do I make bread?"),
    ("food", "Espresso is brewed from finely ground roasted beans.", "What goes into strong coffee?"),
    ("food", "Cheddar and gouda ripen for months in a cool cellar.", "How long is cheese aged?"),
    ("food", "Raw salmon is sliced and laid on vinegared rice.", "What is sushi?"),
    ("nature", "Lava and ash pour out of the crater.", "What happens when a volcano erupts?"),
    ("nature", "Bees carry pollen from blossom to blossom.", "Which insects fertilize flowers?"),
    ("nature", "The moon's gravity raises and lowers the sea twice a day.", "What causes tides?"),
    ("nature", "Wolves hunt deer in packs.", "Which wild canine predators cooperate?"),
    ("travel", "The night train leaves from platform nine.", "Where does the railway sleeper depart?"),
    ("travel", "Show your passport and visa at the border.", "Which papers does immigration check?"),
    ("travel", "The hotel has a double room with a balcony.", "Is there accommodation for two guests?"),
    ("travel", "The pilot lowered the landing gear near the runway.", "How does an airplane touch down?"),
]

texts = [text for _, note, question in NOTES for text in (note, question)]
notes = [
    {"topic": topic, "rank": rank, "text": text, "question": question}
    for rank, (topic, text, question) in enumerate(NOTES)
]
print(json.dumps({"notes": notes, "vectors": dict(zip(texts, embed(texts).tolist(), strict=True))}))
