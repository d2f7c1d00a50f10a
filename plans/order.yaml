# Run it with: python starter.py plan plans/order.yaml
# First run `python -m demo order order-1001`. It creates the order and prints the customer ID to use below.
goal: "Fulfil order-1001: set its status, create an invoice and email a confirmation"
steps:
  - id: status
    tool: crm.set_status
    arguments: {order: order-1001, status: confirmed}

  - id: invoice
    tool: billing.create_invoice
    needs: [status]
    arguments:
      customer: cus_1001
      order: order-1001
      amount: 4200
      currency: eur
      description: A book

  - id: confirmation
    tool: email.send
    arguments:
      to: ada@example.com
      subject: Your order order-1001 is confirmed
      text:
        $join:
          - "We have confirmed your order order-1001: A book.\n\nThe invoice "
          # Stripe assigns a number when it finalizes an invoice. Until then, use the ID.
          - {$ref: invoice.number, otherwise: {$ref: invoice.invoice}}
          - " over 42.00 EUR is on its way."
      correction:
        $join:
          - "Your order order-1001 is not confirmed after all, and the invoice "
          - {$ref: invoice.number, otherwise: {$ref: invoice.invoice}}
          - " does not hold. You owe us nothing for it."
