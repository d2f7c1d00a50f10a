# For @modelcontextprotocol/server-filesystem; tested with 2026.8.31.
# The server cannot delete. A new file or directory is deleted locally if it also appeared in this machine's file
# system. Otherwise, as with a server in a container, it is renamed.
name: filesystem
version: 1
server:
  name: secure-filesystem-server
  synchronous: true
  max_provider_delay: 0
tools:
  write_file:
    acts_on: &path [$request.path, $before.path]
    conflicts_on: $before.path
    before: &resolve_path
      roots: &roots
        tool: list_allowed_directories
        select: "$split(value.content, '\n')[1:]"
      given: $absolute_path(request.path, before.roots)
      # Like the server, follow links and accept another Unicode normalization of a name.
      resolved: {local: resolve_path, arguments: {path: $before.given, roots: $before.roots}}
      path: $before.resolved || before.given
    state:
      text: &text
        tool: read_text_file
        arguments: {path: $before.path}
        select: $value.content
        absent: ENOENT
        if_changed: &edited the file was edited, created or deleted
      digest: &digest {local: digest_path, arguments: {path: $before.path}, if_changed: *edited}
    require: &valid_text
      # The server reads invalid bytes as U+FFFD.
      - that: "$!contains(before.text || '', '\uFFFD') || before.digest == sha256(before.text)"
        else: The file is not UTF-8 text, so its contents could not be restored. Convert it, or move it away first.
    applied: $after.text == request.content
    undo:
      - when: $before.text != `null`
        tool: write_file
        arguments: {path: $before.path, content: $before.text}
      - when: $before.text == `null` && !(before.digest) && after.digest
        local: delete_file
        arguments: {path: $before.path, sha256: $sha256(after.text)}
      - when: $before.text == `null` && (before.digest || !(after.digest))
        tool: move_file
        arguments: {source: $before.path, destination: "$join('.undone-', [before.path, key])"}
        residue: the server cannot delete, so the new file was renamed to end in .undone-KEY

  # Swapping oldText and newText could hit an earlier match, and would not restore CRLF line endings.
  edit_file:
    acts_on: *path
    conflicts_on: $before.path
    before:
      <<: *resolve_path
      edits: $request.edits[].[oldText, newText]
    state:
      text: {<<: *text, when: "$!(request.dryRun)"}
      digest: {<<: *digest, when: "$!(request.dryRun)"}
    require: *valid_text
    # Null if the server had to ignore indentation to find a match.
    applied: >-
      $request.dryRun
      || (apply_edits(before.text, before.edits) && after.text == apply_edits(before.text, before.edits))
    undo:
      # Without `after`, an edit of a missing file would be refused instead of getting the server's own error.
      - when: $before.text != `null` && after.text != `null`
        tool: write_file
        arguments: {path: $before.path, content: $before.text}

  move_file:
    acts_on: [$request.source, $request.destination, $before.from, $before.to]
    conflicts_on: [$before.from, $before.to]
    before:
      roots: *roots
      given: "$[absolute_path(request.source, before.roots), absolute_path(request.destination, before.roots)]"
      # The server moves a link's target, and leaves the link dangling.
      resolved: {each: $before.given, local: resolve_path, arguments: {path: $item, roots: $before.roots}}
      from: $before.resolved[0].value || before.given[0]
      to: $before.resolved[1].value || before.given[1]
    state:
      source: &exists
        tool: get_file_info
        arguments: {path: $before.from}
        select: "$join(' ', [before.from, 'exists'])"
        absent: [ENOENT, Parent directory does not exist]
        if_changed: &replaced the source exists again
      destination:
        <<: *exists
        arguments: {path: $before.to}
        select: "$join(' ', [before.to, 'exists'])"
        if_changed: the destination no longer exists
      source_directory:
        <<: *exists
        when: $ancestors(before.from, before.roots)[-2]
        arguments: {path: "$ancestors(before.from, before.roots)[-2]"}
        select: true
        if_changed: the source's directory no longer exists
      source_digest: {local: digest_path, arguments: {path: $before.from}, if_changed: *replaced}
      destination_digest:
        local: digest_path
        arguments: {path: $before.to}
        if_changed: the destination has other contents
    applied: >-
      $after.source == `null` && after.destination != `null`
      && (after.destination_digest == before.source_digest || after.destination_digest == `null`)
    undo:
      - {tool: move_file, arguments: {source: $before.to, destination: $before.from}}

  # The server also creates missing parents.
  create_directory:
    acts_on: [$request.path, "$before.created[0]"]
    conflicts_on: $before.created[0] || before.path
    before:
      <<: *resolve_path
      levels:
        each: $ancestors(before.path, before.roots)
        tool: get_file_info
        arguments: {path: $item}
        select: true
        absent: ENOENT
      created: $before.levels[?!value].item
    state:
      exists: {tool: get_file_info, arguments: {path: $before.path}, select: true, absent: ENOENT}
      tree:
        when: $before.created
        tool: directory_tree
        arguments: {path: "$before.created[0]"}
        select: $value.content
        absent: ENOENT
        if_changed: &filled the directory has other contents
      digest: {when: $before.created, local: digest_path, arguments: {path: "$before.created[0]"}, if_changed: *filled}
    applied: >-
      $after.exists == `true` && (!(before.created) || (!contains(after.tree, '"type": "file"')
      && length(split(after.tree, '"type": "directory"')) == length(before.created)))
    undo:
      - when: $!(before.digest) && after.digest
        local: delete_directories
        arguments: {paths: $reverse(before.created)}
      - when: $before.digest || !(after.digest)
        tool: move_file
        arguments: {source: "$before.created[0]", destination: "$join('.undone-', [before.created[0], key])"}
        residue: the server cannot delete, so the new directory was renamed to end in .undone-KEY

  read_file: {reads: true}
  read_text_file: {reads: true}
  read_media_file: {reads: true}
  read_multiple_files: {reads: true}
  list_directory: {reads: true}
  list_directory_with_sizes: {reads: true}
  directory_tree: {reads: true}
  search_files: {reads: true}
  get_file_info: {reads: true}
  list_allowed_directories: {reads: true}
