package dav

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

const lockInfo = `<?xml version="1.0"?><D:lockinfo xmlns:D="DAV:"><D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:write/></D:locktype></D:lockinfo>`

// Lock takes an exclusive write lock on a file and returns the lock token.
func (c *Client) Lock(ctx context.Context, name string, timeout time.Duration) (token string, err error) {
	request, err := c.newRequest(ctx, "LOCK", name, strings.NewReader(lockInfo))
	if err != nil {
		return "", err
	}
	request.Header.Set("Timeout", fmt.Sprint("Second-", int(timeout.Seconds())))
	header, err := c.sendAndDrain(request)
	return header.Get("Lock-Token"), err
}

// Refresh extends the timeout of a lock.
func (c *Client) Refresh(ctx context.Context, name, token string, timeout time.Duration) error {
	request, err := c.newRequest(ctx, "LOCK", name, nil)
	if err != nil {
		return err
	}
	request.Header.Set("If", "("+token+")")
	request.Header.Set("Timeout", fmt.Sprint("Second-", int(timeout.Seconds())))
	_, err = c.sendAndDrain(request)
	return err
}

// PutLocked is like Put but presents the token of the file's lock.
func (c *Client) PutLocked(ctx context.Context, name, token string, data io.Reader, size int64) error {
	request, err := c.newRequest(ctx, http.MethodPut, name, io.NopCloser(data))
	if err != nil {
		return err
	}
	request.ContentLength = size
	request.Header.Set("If", "("+token+")")
	_, err = c.sendAndDrain(request)
	return err
}

// Unlock releases a lock.
func (c *Client) Unlock(ctx context.Context, name, token string) error {
	request, err := c.newRequest(ctx, "UNLOCK", name, nil)
	if err != nil {
		return err
	}
	request.Header.Set("Lock-Token", token)
	_, err = c.sendAndDrain(request)
	return err
}
