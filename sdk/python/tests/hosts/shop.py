"""A Django site whose view mixes SQL with calls of one shared client."""

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import JsonResponse
from django.urls import path

import quorate

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    DEBUG_PROPAGATE_EXCEPTIONS=True,
    ROOT_URLCONF=__name__,
)
client = quorate.Client(timeout=60)
till = client.lock("till", ttl=60)
# With --preload, this call precedes the fork.
client.counter("starts").add()


def buy(request):
    number = client.counter("orders").add()
    with till, connection.cursor() as cursor:
        sold = till.client.counter("sold")
        sold.set(cursor.execute("select %s + 1", [sold.get()]).fetchone()[0])
    with quorate.Client(timeout=60) as second:
        job = second.queue("receipts").submit({"order": number})
    return JsonResponse(client.queue("receipts").wait_json(job, 60))


urlpatterns = [path("", buy)]
application = get_wsgi_application()
