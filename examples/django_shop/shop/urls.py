from django.urls import path

from . import views

urlpatterns = [path("invoices/<int:number>/pay", views.pay)]
