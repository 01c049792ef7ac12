package smbtest

import (
	"context"

	"github.com/cairn-storage/cairn"
)

// Deprecated: Use [Client.RestrictToOwner].
func (c *Client) Keep(ctx context.Context, at cairn.ExportLocation, name string) error {
	return c.RestrictToOwner(ctx, at, name)
}
