package fsm

import (
	"iter"

	"github.com/cairn-storage/cairn"
)

// Witness returns the cluster's witness, or nil.
func (v *View) Witness() *cairn.Node {
	for node := range v.Nodes() {
		if node.IsWitness {
			return node
		}
	}
	return nil
}

// IsWitness reports whether the node is a member and the witness.
func (v *View) IsWitness(id cairn.NodeID) bool {
	node := v.Node(id)
	return node != nil && node.IsWitness
}

// StorageNodes yields all nodes except the witness, in the order of Nodes.
func (v *View) StorageNodes() iter.Seq[*cairn.Node] {
	return func(yield func(*cairn.Node) bool) {
		for node := range v.Nodes() {
			if !node.IsWitness && !yield(node) {
				return
			}
		}
	}
}
