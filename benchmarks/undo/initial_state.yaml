# The vendors' records at the start of each task.
bank/accounts:
  shop: {cents: 900000, owner: the shop}
  ada: {cents: 50000, owner: Ada}
  bob: {cents: 70000, owner: Bob}
cloud/quotas:
  team-blue: {machines: 20, owner: blue}
  team-red: {machines: 10, owner: red}
crm/customers:
  ada: {level: basic, state: active, phone: "100"}
  bob: {level: gold, state: active, phone: "200"}
  eve: {level: basic, state: paused, phone: "300"}
directory/members:
  ada: {role: reader, team: blue, desk: "1"}
  bob: {role: editor, team: red, desk: "2"}
dns/zones:
  shop: {target: old-shop, ttl: 300, owner: blue}
  docs: {target: old-docs, ttl: 300, owner: red}
miles/accounts:
  ada: {miles: 80000, card: silver}
  bob: {miles: 30000, card: none}
plans/accounts:
  ada: {plan: small, seats: 3, contact: ada}
  bob: {plan: large, seats: 40, contact: bob}
shop/articles:
  chair: {stock: 100, price: 4200}
  table: {stock: 60, price: 19900}
  lamp: {stock: 200, price: 1900}
warehouse/places:
  chair: {shelf: a1, label: white}
  table: {shelf: b1, label: white}
  lamp: {shelf: c1, label: white}
warehouse/shelves:
  north: {pieces: 500, keeper: Ada}
  south: {pieces: 300, keeper: Bob}
