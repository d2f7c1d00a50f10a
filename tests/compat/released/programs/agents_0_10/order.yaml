steps:
  - id: payment
    tool: activity.charge
    arguments: {order: "41", item: piano}
  - id: parcel
    tool: activity.ship
    arguments: {order: "41", item: piano}
    needs: [payment]
