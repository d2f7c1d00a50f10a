# For @modelcontextprotocol/server-memory; tested with 2026.8.31.
# The server silently skips what exists or is missing, so no undo can be built from the request alone.
# For conflicts, an entity contains its observations and its relations. Names are hashed because they may have slashes.
name: memory
version: 1
server:
  name: memory-server
  synchronous: true
  max_provider_delay: 0
  unordered: true
  environment: [MEMORY_FILE_PATH]
tools:
  create_entities:
    acts_on: $before.names
    conflicts_on: &entities $before.names[].sha256(@)
    before:
      names: $request.entities[].name
      wanted: "$request.entities[].{name: name, entityType: entityType, observations: observations}"
    state: &entities_with_relations
      # open_nodes would omit the relations of a name that has no entity, but delete_entities removes them.
      graph:
        tool: read_graph
        select:
          entities: $matching(value.entities, ['name'], before.names)
          relations: $matching(value.relations, ['from', 'to'], before.names)
    applied: >-
      $same_items(after.graph.relations, before.graph.relations)
      && same_items(after.graph.entities, [before.graph.entities,
      minus(before.wanted, matching(before.wanted, ['name'], before.graph.entities[].name))][])
    undo:
      - tool: delete_entities
        arguments: {entityNames: "$minus(before.names, before.graph.entities[].name)"}
      - &restore_relations
        when: $before.graph.relations
        tool: create_relations
        arguments: {relations: $before.graph.relations}
    partly_undone: &only_relations_are_missing >-
      $same_items(after.graph.entities, before.graph.entities)
      && !minus(after.graph.relations, before.graph.relations)

  delete_entities:
    acts_on: [$before.names, "$before.graph.relations[].[from, to]"]
    conflicts_on:
      - *entities
      - "$before.graph.relations[].[join('/', [sha256(from), sha256(to)]), join('/', [sha256(to), sha256(from)])]"
    before:
      names: $request.entityNames
    state: *entities_with_relations
    applied: $!(after.graph.entities || after.graph.relations)
    undo:
      - {tool: create_entities, arguments: {entities: $before.graph.entities}}
      - *restore_relations
    partly_undone: *only_relations_are_missing

  create_relations:
    acts_on: &ends "$request.relations[].[from, to]"
    conflicts_on: &relations
      - "$before.named[].join('/', [sha256(from), sha256(to), 'out', sha256(relationType)])"
      - "$before.named[].join('/', [sha256(to), sha256(from), 'in', sha256(relationType)])"
    before: &named_relations
      named: "$request.relations[].{from: from, to: to, relationType: relationType}"
    state: &existing_relations
      relations: {tool: read_graph, select: "$intersect(value.relations, before.named)"}
    applied: $same_items(after.relations, before.named)
    undo:
      - {tool: delete_relations, arguments: {relations: "$minus(before.named, before.relations)"}}

  delete_relations:
    acts_on: *ends
    conflicts_on: *relations
    before: *named_relations
    state: *existing_relations
    applied: $!(after.relations)
    undo:
      - {tool: create_relations, arguments: {relations: $before.relations}}

  add_observations:
    acts_on: $before.names
    conflicts_on: &observed "$before.names[].join('/', [sha256(@), 'observations'])"
    before:
      names: $request.observations[].entityName
      named: "$unnest(request.observations, 'contents')[].{name: entityName, text: contents}"
    state: &observations
      entities: {tool: open_nodes, arguments: {names: $before.names}, select: $value.entities}
      observations: "$unnest(state.entities, 'observations')[].{name: name, text: observations}"
    require: &unique_names
      - that: $length(before.entities) == length(unique(before.entities[].name))
        else: The graph has two entities with this name, so the call could not be undone. Delete and recreate them.
    applied: >-
      $same_items(after.entities[].[name, entityType], before.entities[].[name, entityType])
      && same_items(after.observations, [before.observations, before.named][])
    undo:
      - tool: delete_observations
        arguments:
          deletions: "$minus(before.named, before.observations)[].{entityName: name, observations: [text]}"

  delete_observations:
    acts_on: $before.names
    conflicts_on: *observed
    before:
      names: $request.deletions[].entityName
      named: "$unnest(request.deletions, 'observations')[].{name: entityName, text: observations}"
    state: *observations
    require: *unique_names
    applied: >-
      $same_items(after.entities[].[name, entityType], before.entities[].[name, entityType])
      && same_items(after.observations, minus(before.observations, before.named))
    undo:
      - tool: add_observations
        arguments: {observations: "$before.entities[].{entityName: name, contents: observations}"}

  read_graph: {reads: true}
  search_nodes: {reads: true}
  open_nodes: {reads: true}
