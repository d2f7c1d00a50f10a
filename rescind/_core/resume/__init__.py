"""`rescind resume`: continues a saga that its workflow left past its pivot, by a reset."""
