// Package smbtest provides an SMB client for tests. It keeps its connections open, as real clients
// do.
package smbtest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"strings"
	"sync"

	"github.com/cloudsoda/go-smb2"
	"github.com/cloudsoda/sddl"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba"
)

// Client implements drivertest.Client. It reconnects when the server has closed its connection.
type Client struct {
	User, Password string     // an empty User logs in as a guest
	From           netip.Addr // source address; if zero, the system chooses one

	mu     sync.Mutex
	mounts map[string]*mount
}

type mount struct {
	session *smb2.Session
	share   *smb2.Share
}

// statusErrors maps NTSTATUS codes ([MS-ERREF] 2.3) to Cairn's sentinel errors.
var statusErrors = map[uint32]error{
	0xC00000A2: cairn.ErrDenied,          // write-protected
	0xC000006D: cairn.ErrUnauthenticated, // logon failure
	0xC00000CC: cairn.ErrNotFound,        // no such share
	0xC000007F: cairn.ErrNoSpace,         // disk full
}

func translateError(err error) error {
	var response *smb2.ResponseError
	switch {
	case errors.Is(err, os.ErrPermission): // The library has already translated the status.
		return fmt.Errorf("%w: %w", cairn.ErrDenied, err)
	case errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("%w: %w", cairn.ErrNotFound, err)
	case !errors.As(err, &response):
		return err
	}
	if sentinel := statusErrors[response.Code]; sentinel != nil {
		return fmt.Errorf("%w: %w", sentinel, err)
	}
	return err
}

// withShare calls use with the mounted share. It discards a cached connection that is closed or
// unresponsive, and retries once on a new one.
func (c *Client) withShare(ctx context.Context, at cairn.ExportLocation, use func(*smb2.Share) error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.mounts[at.URL]; m != nil {
		err := translateError(use(m.share.WithContext(ctx)))
		if err == nil || isServerResponse(err) && !isShareClosed(err) {
			return err
		}
		delete(c.mounts, at.URL)
		if ctx.Err() != nil {
			return err
		}
	}
	session, share, err := samba.Connect(ctx, at.URL, c.User, c.Password, c.From)
	if err != nil {
		return translateError(err)
	}
	if c.mounts == nil {
		c.mounts = make(map[string]*mount)
	}
	c.mounts[at.URL] = &mount{session, share}
	return translateError(use(share))
}

// isShareClosed reports whether the server has closed the connection to the share, but not the session.
func isShareClosed(err error) bool {
	const networkNameDeleted = 0xC00000C9
	var response *smb2.ResponseError
	return errors.As(err, &response) && response.Code == networkNameDeleted
}

func isServerResponse(err error) bool {
	var response *smb2.ResponseError
	return errors.As(err, &response) || errors.Is(err, cairn.ErrDenied) || errors.Is(err, cairn.ErrNotFound)
}

// Close closes all connections.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.mounts {
		_ = m.session.Logoff() // The server may have closed the session already.
	}
	c.mounts = nil
}

// Read implements drivertest.Client.
func (c *Client) Read(ctx context.Context, at cairn.ExportLocation, name string) (data []byte, err error) {
	err = c.withShare(ctx, at, func(share *smb2.Share) error {
		data, err = share.ReadFile(name)
		return err
	})
	return data, err
}

// Write implements drivertest.Client.
func (c *Client) Write(ctx context.Context, at cairn.ExportLocation, name string, data []byte) error {
	return c.withShare(ctx, at, func(share *smb2.Share) error {
		file, err := share.Create(name)
		if err != nil {
			return err
		}
		_, err = file.Write(data)
		return errors.Join(err, file.Sync(), file.Close())
	})
}

// RestrictToOwner sets a file's ACL so that only its owner has access, as the Security tab in
// Windows would.
func (c *Client) RestrictToOwner(ctx context.Context, at cairn.ExportLocation, name string) error {
	return c.withShare(ctx, at, func(share *smb2.Share) error {
		now, err := share.SecurityInfo(name, smb2.OwnerSecurityInformation)
		if err != nil {
			return err
		}
		owner := strings.TrimPrefix(now.String(), "O:")
		only, err := sddl.FromString("D:P(A;;FA;;;" + owner + ")")
		if err != nil {
			return fmt.Errorf("access list for %s: %w", owner, err)
		}
		return share.SetSecurityInfo(name, smb2.DACLSecurityInformation, only)
	})
}

// Begin implements drivertest.Client. It writes to a temporary file, which is renamed to name on
// Close.
func (c *Client) Begin(ctx context.Context, at cairn.ExportLocation, name string, first []byte) (io.WriteCloser, error) {
	u := &upload{name: name}
	return u, c.withShare(ctx, at, func(share *smb2.Share) (err error) {
		u.share = share
		if u.File, err = share.OpenFile(name+".part", os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644); err != nil {
			return err
		}
		_, err = u.Write(first)
		return err
	})
}

type upload struct {
	*smb2.File
	share *smb2.Share
	name  string
}

// Close finishes the upload and returns the server's result for the entire write.
func (u *upload) Close() error {
	if err := u.File.Close(); err != nil {
		return translateError(err)
	}
	return translateError(u.share.Rename(u.name+".part", u.name))
}
