from django.db import connection, models

from holdfast import fence


class Invoice(models.Model):
    is_paid = models.BooleanField(default=False)
    fee_cents = models.IntegerField(default=0)
    fence = models.BigIntegerField(default=0)  # the highest token that this row has seen


def fenced_invoice(number, lease):
    """Load an invoice in a transaction. Raises StaleToken if a later holder of the lock has written it."""
    with connection.cursor() as cursor:
        fence.row(cursor, Invoice._meta.db_table, {"id": number}, lease)
    return Invoice.objects.get(pk=number)  # only now, since save() writes back the fence that it has read
