package webdav

import (
	"context"
	"net/http"
)

// Deprecated: Use [Probe].
func Reach(ctx context.Context, client *http.Client, url, user, password string) error {
	return Probe(ctx, client, url, user, password)
}
