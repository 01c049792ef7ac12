package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// shareClient uses the mirrored share. Its calls wait while no node serves the share.
type shareClient interface {
	write(ctx context.Context, name, content string) error
	read(ctx context.Context, name string) (string, error)
	// verifySession checks and describes what the client still has after a failover.
	verifySession(context.Context) (string, error)
}

func (d *demo) findShareLocation(ctx context.Context) (string, error) {
	var share cairnv1.Share
	if err := d.runCLI(ctx, &share, "share", "show", mirroredShare); err != nil {
		return "", err
	}
	if len(share.GetLocations()) == 0 {
		return "", errors.New("the share has no location")
	}
	return share.GetLocations()[0].GetUrl(), nil
}

// nfsShareClient also appends each record to a journal, which it keeps open and locked.
type nfsShareClient struct {
	*nfsclient.Client
	journal *nfsclient.File
	written string
}

const journalName = "journal"

func (d *demo) mountNFS(ctx context.Context) (shareClient, error) {
	if err := d.runCLI(ctx, nil, "access", "allow", mirroredShare, "ip", network.ClientGate, "rw"); err != nil {
		return nil, err
	}
	location, err := d.findShareLocation(ctx)
	if err != nil {
		return nil, err
	}
	host, path, _ := strings.Cut(location, ":")
	c := new(nfsShareClient)
	if c.Client, err = nfsclient.Mount(ctx, nfsclient.Config{Address: net.JoinHostPort(host, "2049"), Path: path, Name: "demo"}); err != nil {
		return nil, err
	}
	if c.journal, err = c.Open(ctx, journalName); err != nil {
		return nil, err
	}
	return c, c.journal.Lock(ctx)
}

func (c *nfsShareClient) write(ctx context.Context, name, content string) error {
	if err := c.journal.WriteAt(ctx, []byte(content), int64(len(c.written))); err != nil {
		return err
	}
	c.written += content
	return c.WriteFile(ctx, name, []byte(content))
}

func (c *nfsShareClient) read(ctx context.Context, name string) (string, error) {
	content, err := c.ReadFile(ctx, name)
	return string(content), err
}

func (c *nfsShareClient) verifySession(ctx context.Context) (string, error) {
	if content, err := c.read(ctx, journalName); err != nil {
		return "", err
	} else if content != c.written {
		return "", fmt.Errorf("mismatch: the %s differs from what was written", journalName)
	}
	rival, err := c.Open(ctx, journalName)
	if err != nil {
		return "", err
	}
	if err := rival.Lock(ctx); err == nil {
		return "", fmt.Errorf("the lock of the %s is lost: a second owner got it", journalName)
	} else if !errors.Is(err, nfsclient.ErrLocked) {
		return "", err
	}
	return "the NFS client got no error, and kept its mount, its open file and its lock", nil
}

// smbShareClient reconnects and repeats a failed call, as an SMB client's application must.
type smbShareClient struct {
	*smbtest.Client
	location cairn.ExportLocation
}

func (d *demo) mountSMB(ctx context.Context) (shareClient, error) {
	var allowed cairnv1.AllowAccessResponse
	if err := d.runCLI(ctx, &allowed, "access", "allow", mirroredShare, "user", userName, "rw"); err != nil {
		return nil, err
	}
	location, err := d.findShareLocation(ctx)
	login := allowed.GetPassword()
	return smbShareClient{&smbtest.Client{User: login.GetWho(), Password: login.GetPassword()}, cairn.ExportLocation{URL: location}}, err
}

func (c smbShareClient) write(ctx context.Context, name, content string) error {
	return local.Await(ctx, "a write of "+name, func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		err := c.Write(ctx, c.location, name, []byte(content))
		return err == nil, err
	})
}

func (c smbShareClient) read(ctx context.Context, name string) (string, error) {
	content, err := c.Read(ctx, c.location, name)
	return string(content), err
}

func (smbShareClient) verifySession(context.Context) (string, error) {
	return "the SMB client reconnected to the same address", nil
}
