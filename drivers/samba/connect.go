package samba

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"

	"github.com/cloudsoda/go-smb2"
)

// Connect logs in and mounts the share at location. An empty user logs in as a guest. from is the
// source address; if it is zero, the system chooses one. The caller must call Logoff on the
// session.
func Connect(ctx context.Context, location, user, password string, from netip.Addr) (*smb2.Session, *smb2.Share, error) {
	u, err := url.Parse(location)
	if err != nil {
		return nil, nil, err
	}
	address := u.Host
	if u.Port() == "" {
		address = net.JoinHostPort(u.Hostname(), strconv.Itoa(smbPort))
	}
	dialer := &net.Dialer{}
	if from.IsValid() {
		dialer.LocalAddr = &net.TCPAddr{IP: from.AsSlice()}
	}
	connection, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, nil, err
	}
	if user == "" {
		user = "Guest"
	}
	session, err := (&smb2.Dialer{Initiator: &smb2.NTLMInitiator{User: user, Password: password}}).DialConn(ctx, connection, address)
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("log in: %w", err), connection.Close())
	}
	share, err := session.WithContext(ctx).Mount(strings.TrimPrefix(u.Path, "/"))
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("connect: %w", err), connection.Close())
	}
	return session, share.WithContext(ctx), nil
}

// CheckReadable returns nil if this machine can list the root of the share at location as a guest.
func CheckReadable(ctx context.Context, location string) error {
	session, share, err := Connect(ctx, location, "", "", netip.Addr{})
	if err != nil {
		return fmt.Errorf("%s: %w", location, err)
	}
	_, err = share.ReadDir(".")
	return errors.Join(err, session.Logoff())
}
