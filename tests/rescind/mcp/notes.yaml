name: notes
server:
  synchronous: true
tools:
  get: {reads: true}
  hang: {reads: true}
  put:
    timeout: 180
    state:
      text: {tool: get, arguments: {name: $request.name}, select: $value.text, absent: no such note}
    applied: $after.text == request.text
    undo:
      - when: $before.text == `null`
        tool: remove
        arguments: {name: $request.name}
      - when: $before.text != `null`
        tool: put
        arguments: {name: $request.name, text: $before.text}
