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

func (v *View) hasStorageNode(name string) bool {
	node := v.NodeByName(name)
	return node != nil && !node.IsWitness
}

// isTokenOfWitness reports whether the current witness has joined with the token.
func (v *View) isTokenOfWitness(token *cairn.JoinToken) bool {
	return token.IsWitness && v.IsWitness(token.Node)
}

// checkRoleOfJoiner rejects a consumed token whose name belongs to a member in the other role.
func (tx *Tx) checkRoleOfJoiner(token *cairn.JoinToken) error {
	if member := tx.NodeByName(token.Name); member != nil && member.IsWitness != token.IsWitness {
		return wrapf(cairn.ErrPrecondition, "node %s: is %s; join in that role, or remove the node first", member.Name, roleName(member.IsWitness))
	}
	return nil
}

func roleName(isWitness bool) string {
	if isWitness {
		return "a witness"
	}
	return "a storage node"
}
