from celery import shared_task
from django.db import transaction

from holdfast import TransientError
from holdfast.integrations.celery import current_lease, locked
from holdfast.integrations.django import hf

from .models import Invoice, fenced_invoice


@shared_task
def add_late_fees():
    for invoice in Invoice.objects.filter(is_paid=False, fee_cents=0):
        add_late_fee.delay(invoice.pk)


@shared_task(acks_late=True, autoretry_for=[TransientError], default_retry_delay=5)
@locked(hf, "invoice:{number}")  # the same lock as in the view
@transaction.atomic  # below @locked, so it commits before the release
def add_late_fee(number):
    invoice = fenced_invoice(number, current_lease())
    if not invoice.is_paid:
        invoice.fee_cents = 500  # a task may run twice, so it must be idempotent
        invoice.save()
