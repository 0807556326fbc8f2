from django.http import JsonResponse
from django.shortcuts import get_object_or_404
from django.views.decorators.http import require_POST

from holdfast.integrations.django import hf

from .models import Invoice, fenced_invoice


@require_POST
def pay(request, number):
    with hf.lock(f"invoice:{number}", timeout_s=2) as lease:
        get_object_or_404(Invoice, pk=number)
        invoice = fenced_invoice(number, lease)
        invoice.is_paid = True
        invoice.save()
    return JsonResponse({"fee_cents": invoice.fee_cents})
