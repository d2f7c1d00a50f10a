# The documented capabilities of each vendor. Contestants get exactly this information.
#
#   offers   The operation. make: create a record. change: update fields. add: adjust a counter.
#   back     The undo. delete: remove the record. cancel: mark it cancelled. change, add: an inverse call. never: irreversible.
#   keys     A repeated Idempotency-Key returns the first response and has no further effect.
#   search   Records (for add: entries) can be looked up by the reference that the caller supplied.
#
# A call may take effect up to two seconds after its connection closes.
# Every record can be read by ID and updated conditionally (If-Match).

bank/accounts:         {offers: add, back: add, keys: true, search: true}
billing/invoices:      {offers: make, back: cancel, keys: false, search: true}
cars/rentals:          {offers: make, back: delete, keys: false, search: false}
chat/messages:         {offers: make, back: delete, keys: false, search: true}
cloud/buckets:         {offers: make, back: delete, keys: true, search: true}
cloud/machines:        {offers: make, back: delete, keys: false, search: true}
cloud/quotas:          {offers: add, back: add, keys: true, search: false}
courier/pickups:       {offers: make, back: cancel, keys: false, search: true}
crm/customers:         {offers: change, back: change}
directory/members:     {offers: change, back: change}
directory/users:       {offers: make, back: delete, keys: false, search: true}
dns/zones:             {offers: change, back: change}
flights/tickets:       {offers: make, back: cancel, keys: true, search: true}
hotels/bookings:       {offers: make, back: cancel, keys: false, search: true}
insurance/policies:    {offers: make, back: never, keys: true, search: true}
mail/messages:         {offers: make, back: never, keys: false, search: false}
miles/accounts:        {offers: add, back: add, keys: false, search: true}
newsletter/readers:    {offers: make, back: delete, keys: false, search: true}
payments/charges:      {offers: make, back: cancel, keys: true, search: true}
plans/subscriptions:   {offers: make, back: cancel, keys: true, search: true}
plans/accounts:        {offers: change, back: change}
registry/releases:     {offers: make, back: never, keys: true, search: true}
shop/articles:         {offers: add, back: add, keys: true, search: true}
suppliers/orders:      {offers: make, back: cancel, keys: false, search: true}
warehouse/places:      {offers: change, back: change}
warehouse/reservations: {offers: make, back: delete, keys: true, search: true}
warehouse/shelves:     {offers: add, back: add, keys: false, search: true}
