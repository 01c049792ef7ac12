package fsm

import (
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
)

// MaxBatch is the maximum number of shares in one CreateShares command, which blocks all other
// commands while it is applied.
const MaxBatch = 250

// CreateShares creates all of the shares, in order, or none. Each share's source snapshot and
// fencing are optional.
type CreateShares struct{ Shares []CreateFromSnapshot }

func (*CreateShares) opCode() Op { return OpCreateShares }

// idempotencyTarget hashes the projects and names of the shares. It omits their formats, because a
// retried request can determine the formats only while the share types still exist.
func (c *CreateShares) idempotencyTarget() string {
	names := xxhash.New()
	for i := range c.Shares {
		share := &c.Shares[i].Create.Create.Share
		names.WriteString(string(share.Project) + "/" + share.Name + "\x00")
	}
	return fmt.Sprintf("batch/%016x", names.Sum64())
}

func (c *CreateShares) apply(tx *Tx) (string, error) {
	if len(c.Shares) == 0 || len(c.Shares) > MaxBatch {
		return "", wrapf(cairn.ErrInvalid, "batch of %d shares: want 1 to %d", len(c.Shares), MaxBatch)
	}
	for i := range c.Shares {
		var one Command = &c.Shares[i]
		if c.Shares[i].Create.Create.Share.Source == "" {
			one = &c.Shares[i].Create
		}
		if _, err := one.apply(tx); err != nil {
			return "", err
		}
	}
	return "", nil
}
