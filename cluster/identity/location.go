package identity

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
)

// Location records where a data directory was last started.
type Location struct {
	Address string
	// MovedFrom is the node's earlier address, until the cluster has accepted the move.
	MovedFrom string `json:",omitempty"`
}

// StartAt records that the node starts at address. If that is a move, it gives the node a
// certificate of the next incarnation. configured is the node's address in its Raft log, if any.
func (i *Identity) StartAt(address, configured string, hosts []string) (Location, error) {
	last, path := Location{Address: configured}, filepath.Join(identityDir(i.dataDir), fileLocation)
	switch data, err := os.ReadFile(path); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return last, fmt.Errorf("identity: %w", err)
	case json.Unmarshal(data, &last) != nil:
		return last, fmt.Errorf("%s: is damaged: %w", path, cairn.ErrCorrupt)
	}
	if last.Address == address {
		return last, nil
	}
	if last.Address != "" && i.IsWitness { // It could not sign a certificate of the next incarnation.
		return last, fmt.Errorf("node %s: is a witness, which cannot move from %s to %s; restore that address, or empty %s and join with a new token: %w",
			i.Name, last.Address, address, i.dataDir, cairn.ErrPrecondition)
	}
	if last.Address != "" {
		// After a crash the next start raises the incarnation again, which is harmless.
		if err := i.raiseIncarnation(hosts); err != nil {
			return last, err
		}
	}
	next := Location{Address: address, MovedFrom: cmp.Or(last.MovedFrom, last.Address)}
	return next, i.StoreLocation(next)
}

// StoreLocation durably replaces the node's location.
func (i *Identity) StoreLocation(l Location) error {
	data, err := json.Marshal(l)
	if err != nil {
		return fmt.Errorf("identity: %w", err)
	}
	return replaceFile(identityDir(i.dataDir), fileLocation, data)
}

// raiseIncarnation adds only one, so a node that was declared lost remains rejected. The new
// certificate has the dates of the old one, because no leader has checked this machine's clock.
func (i *Identity) raiseIncarnation(hosts []string) error {
	request, key, err := NewRequest(hosts)
	if err != nil {
		return err
	}
	der, err := i.Issuer().SignNode(request, i.Node, i.Incarnation()+1, i.Credential().Leaf.NotAfter.Add(-NodeTTL))
	if err != nil {
		return err
	}
	return i.Renew(der, key)
}
