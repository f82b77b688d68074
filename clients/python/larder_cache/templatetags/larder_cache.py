"""Django's `{% cache %}` with one render per expiry, and with the further arguments `tags=` and `stale=`."""

from typing import Any

from django.conf import settings
from django.core.cache import InvalidCacheBackendError, caches
from django.core.cache.utils import make_template_fragment_key
from django.template import Library, Node, TemplateSyntaxError
from django.template.base import Token
from django.templatetags.cache import do_cache

from .._django_leases import Leases
from .._django_values import FOREVER
from .._lifetime import Lifetime
from .._loading import Call
from .._runtime import finish

register = Library()


class Fragment(Node):
    def __init__(self, plain: Any, options: dict[str, Any]) -> None:
        self.plain, self.nodelist, self.options = plain, plain.nodelist, options

    def render(self, context: Any) -> Any:
        plain, default = self.plain, "template_fragments" if "template_fragments" in settings.CACHES else "default"
        try:
            cache = caches[plain.cache_name.resolve(context) if plain.cache_name else default]
            timeout = plain.expire_time_var.resolve(context)
            ttl = FOREVER if timeout is None else min(int(timeout), FOREVER)
        except (InvalidCacheBackendError, TypeError, ValueError):
            return plain.render(context)  # It raises Django's own error.
        if not isinstance(cache, Leases) or not cache.takes_leases or ttl <= 0:
            # Django's own tag would store a fragment that no tag can invalidate.
            has_tags = "tags" in self.options or isinstance(cache, Leases) and cache.renders.engine.settings.follow
            return (self.nodelist if has_tags else plain).render(context)
        options = {name: value.resolve(context) for name, value in self.options.items()}
        if "" in options.values():
            raise TemplateSyntaxError('"cache" tag got an unknown or empty variable for tags= or stale=')
        tags = options.get("tags", ())
        tags = [tags] if isinstance(tags, str) else [str(tag) for tag in tags]
        key = make_template_fragment_key(plain.fragment_name, [it.resolve(context) for it in plain.vary_on])
        engine = cache.renders.engine
        call = Call(
            lambda _: self.nodelist.render(context),
            Lifetime(ttl, float(options.get("stale", 0))),
            tags,
            engine.settings.timeout,
        )
        return finish(engine.get(cache.make_and_validate_key(key), call))


def parse(parser: Any, token: Any) -> Fragment:
    words, options = [], {}
    for word in token.split_contents():
        if word.startswith(("tags=", "stale=")):
            name, _, value = word.partition("=")
            options[name] = parser.compile_filter(value)
        else:
            words.append(word)
    return Fragment(do_cache(parser, Token(token.token_type, " ".join(words), token.position, token.lineno)), options)


register.tag("cache", parse)
