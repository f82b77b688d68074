"""Counts the renders of a Django shop at 100 views a second: with a TTL of 10 seconds, and with `follow=True` before and after the report's advice.

All pages are cached before each count, as in a shop that has been running. `long_follow.py` runs it.
"""

import itertools
import os
import random
import subprocess
import time
from collections import Counter
from typing import Any

import django
from django.conf import settings
from following import Followed

PRODUCTS, CATEGORIES, CUSTOMERS, REVIEWS = 500, 20, 2000, 1500
SECONDS, VIEWS, BAR = int(os.environ.get("SECONDS_OF_SHOP", "60")), 100, 0.25
stage = Followed()
settings.configure(SECRET_KEY="test", ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, DATABASES={"default": stage.django}, CACHES={"default": stage.backend})
django.setup()

from django.db import connection, models
from django.http import HttpResponse
from django.test import Client
from django.urls import path
from larder_cache.django import cache_page


class Model(models.Model):
    class Meta:
        abstract, app_label = True, "shop"


class Category(Model):
    name = models.TextField()


class Product(Model):
    category = models.ForeignKey(Category, models.CASCADE)
    price, stock = models.IntegerField(default=10), models.IntegerField(default=1000)


class Customer(Model):
    logins = models.IntegerField(default=0)


class Review(Model):
    product, author = models.ForeignKey(Product, models.CASCADE), models.ForeignKey(Customer, models.CASCADE)


renders = Counter[str]()


def show(_: Any, site: str, kind: str, number: int) -> HttpResponse:
    renders[site] += 1
    if kind == "category":
        return HttpResponse(str([Category.objects.get(pk=number).name, *Product.objects.filter(category=number).order_by("pk").values_list("pk", "price")]))
    product, reviews = Product.objects.select_related("category").get(pk=number), Review.objects.filter(product=number).order_by("pk")
    reviews = reviews.prefetch_related("author") if site == "advised" else reviews.select_related("author")
    return HttpResponse(str([product.category.name, product.price, product.stock, *(it.author.pk for it in reviews)]))


VIEWS_OF = {"ttl": cache_page(10)(show), "truth": show, **dict.fromkeys(["first", "advised"], cache_page(3600, follow=True)(show))}
urlpatterns = [path(f"{site}/<kind>/<int:number>", view, {"site": site}) for site, view in VIEWS_OF.items()]
PAGES = [*(f"product/{it}" for it in range(1, PRODUCTS + 1)), *(f"category/{it}" for it in range(1, CATEGORIES + 1))]
POPULARITY = list(itertools.accumulate(1 / rank for rank in range(1, PRODUCTS + 1)))


def play(sites: list[str], seconds: int) -> None:
    """Each second has two orders and two logins, and every fifth a review and a new price. Visitors and buyers prefer the same products."""
    draw, browser = random.Random(1), Client()
    for site, page in itertools.product(reversed(sites), PAGES):
        browser.get(f"/{site}/{page}")
    renders.clear()
    began = time.monotonic()
    for turn in range(seconds * VIEWS):
        time.sleep(max(0, began + turn / VIEWS - time.monotonic()))
        viewed, bought = draw.choices(range(1, PRODUCTS + 1), cum_weights=POPULARITY, k=2)
        page = f"product/{viewed}" if draw.random() < 0.8 else f"category/{viewed % CATEGORIES + 1}"
        for site in sites:
            assert browser.get(f"/{site}/{page}").status_code == 200
        if turn % (VIEWS // 2) == 0:
            stage.db.execute("UPDATE shop_product SET stock = stock - 1 WHERE id = %s", [bought])
            stage.db.execute("UPDATE shop_customer SET logins = logins + 1 WHERE id = %s", [draw.randint(1, CUSTOMERS)])
        if turn % (5 * VIEWS) == 1:
            stage.db.execute("INSERT INTO shop_review (product_id, author_id) VALUES (%s, %s)", [bought, draw.randint(1, CUSTOMERS)])
            stage.db.execute("UPDATE shop_product SET price = price + 1 WHERE id = %s", [draw.randint(1, PRODUCTS)])
    rate = seconds * VIEWS / (time.monotonic() - began)
    print(f"{rate:.0f} views a second for {seconds} s; renders: {dict(renders)}")
    # A slower run would let the TTL end after fewer views.
    assert rate > 0.95 * VIEWS or "ttl" not in sites, "the machine is too busy for this measurement"


def main() -> None:
    with connection.schema_editor() as editor:
        for model in [Category, Product, Customer, Review]:
            editor.create_model(model)
    draw = random.Random(0)
    Category.objects.bulk_create(Category(name=str(it)) for it in range(CATEGORIES))
    Product.objects.bulk_create(Product(category_id=it % CATEGORIES + 1) for it in range(1, PRODUCTS + 1))
    Customer.objects.bulk_create(Customer() for _ in range(CUSTOMERS))
    Review.objects.bulk_create(Review(product_id=draw.randint(1, PRODUCTS), author_id=draw.randint(1, CUSTOMERS)) for _ in range(REVIEWS))
    stage.db.execute("ANALYZE")
    stage.follow("shop_category, shop_product, shop_customer, shop_review")

    play(["first"], SECONDS // 6)
    print(report := subprocess.check_output([*stage.command, "--report"], text=True))
    assert "shop_customer/*" in report or "shop_customer" in report and "FULL" in report
    stage.write("ALTER TABLE shop_product REPLICA IDENTITY FULL")
    # The follower learns of a migration with its next beat.
    time.sleep(2)
    play(["ttl", "advised"], SECONDS)
    ratio = renders["advised"] / renders["ttl"]
    print(f"Renders after the advice, over those with a TTL of 10 s: {ratio:.2f}")
    stage.write("SELECT 1")
    assert all(Client().get(f"/advised/{it}").content == Client().get(f"/truth/{it}").content for it in PAGES)
    assert ratio <= BAR


if __name__ == "__main__":
    main()
