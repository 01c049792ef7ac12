package webdav

import (
	"context"
	"fmt"
	"io"
	"net/http"

	"github.com/cairn-storage/cairn"
)

// maxListing is the maximum number of response bytes that Probe reads.
const maxListing = 1 << 20

// Probe checks that a client with the given user and password can list the directory at url. It
// returns cairn.ErrUnavailable if the server does not respond with a WebDAV listing.
func Probe(ctx context.Context, client *http.Client, url, user, password string) error {
	request, err := http.NewRequestWithContext(ctx, "PROPFIND", url, nil)
	if err != nil {
		return fmt.Errorf("%s: %w", url, err)
	}
	request.Header.Set("Depth", "1")
	request.SetBasicAuth(user, password)
	response, err := client.Do(request)
	if err != nil {
		return fmt.Errorf("%w: %w", cairn.ErrUnavailable, err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxListing))
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", cairn.ErrUnavailable, err)
	case response.StatusCode != http.StatusMultiStatus:
		return fmt.Errorf("%s: unexpected response %s (%.200q): %w", url, response.Status, body, cairn.ErrUnavailable)
	}
	return nil
}
