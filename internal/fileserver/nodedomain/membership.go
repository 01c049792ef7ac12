// Package nodedomain keeps a node's own Samba in an Active Directory domain. The design is in
// ../directory/DESIGN.md.
package nodedomain

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/internal/fileserver/directory"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
	"github.com/cairn-storage/cairn/internal/seal"
)

const (
	checkInterval = time.Minute
	retryInterval = 10 * time.Second
	// rejectedInterval is the pause after a rejected login. Frequent attempts would lock the
	// account.
	rejectedInterval = 5 * time.Minute
	// pollInterval is how soon a new password ends the pause after a failure.
	pollInterval   = time.Second
	attemptTimeout = 3 * time.Minute
	restartTimeout = time.Minute // of smbd
)

// Config holds the settings and dependencies of a Membership.
type Config struct {
	Settings
	Addresses []netip.Addr // registered in DNS under the computer's name
	Samba     *samba.Exporter
	// IdentityFile stores the machine's secrets, encrypted with Key for Node.
	IdentityFile string
	Node         cairn.NodeID
	Key          seal.Key
	Report       func(error) // receives the result of each attempt
	Logger       *slog.Logger
}

// Membership joins the domain, checks the account, and passes it to Samba.
type Membership struct {
	config  Config
	changed chan struct{}

	member           *sandbox.NodeMember // nil unless it has been started
	identity, stored []byte              // the newest identity, and the one in the file
	isLoaded         bool                // the file has been read
	domain           *samba.Domain       // what Samba runs with
	isSuspended      bool                // a restart of Samba has not finished
	failure          string              // what Samba reports for domain rules
}

// Open prepares Samba, which must have no exports yet. It does not contact the domain. If the node
// has an account, smbd starts as a member, and so need not restart after the first check.
func Open(ctx context.Context, config Config) *Membership {
	m := &Membership{config: config, changed: make(chan struct{}, 1)}
	if config.Leave {
		return m
	}
	m.setFailure(errors.New("the node is connecting to its domain"))
	// Run repeats the steps that fail, and reports their errors.
	if wanted, err := m.prepare(""); err == nil {
		_ = m.updateSamba(ctx, wanted)
	}
	return m
}

// Changed receives a value after the exports with domain rules have become available or failed.
func (m *Membership) Changed() <-chan struct{} { return m.changed }

// Run maintains the membership until ctx is done or the node has left the domain.
func (m *Membership) Run(ctx context.Context) {
	defer m.stopMember()
	for logged := ""; ; {
		password, passwordErr := m.config.readPassword()
		err := m.attempt(ctx, password, passwordErr)
		if ctx.Err() != nil {
			return
		}
		m.config.Report(err)
		switch {
		case err == nil && m.config.Leave:
			m.config.Logger.Info("the node is not in the domain; its section [smb.domain] can be removed", "domain", m.config.Domain)
			return
		case err == nil:
			logged = ""
		case err.Error() != logged:
			logged = err.Error()
			m.config.Logger.Warn("the node's domain does not work; retrying", "error", err)
		}
		m.pause(ctx, err, password)
	}
}

func (m *Membership) attempt(ctx context.Context, password string, passwordErr error) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	step := m.join
	if m.config.Leave {
		step = m.leave
	}
	wanted, err := m.prepare(password)
	if err == nil {
		err = m.ensureMember(ctx)
	}
	if err == nil {
		err = step(ctx, wanted)
	}
	// A node that has joined needs no password, so an unreadable file matters only if it is missed.
	if passwordErr != nil && errors.Is(err, cairn.ErrInvalid) {
		err = fmt.Errorf("%w; %w", err, passwordErr)
	}
	switch {
	case m.config.Leave:
	case errors.As(err, new(*directory.DegradedError)):
		m.setFailure(nil) // Kerberos logins and open sessions may work without a controller.
	default:
		m.setFailure(err)
	}
	return err
}

// prepare reads the stored identity once, and returns the configuration for the next attempt.
func (m *Membership) prepare(password string) (directory.Config, error) {
	if !m.isLoaded {
		if err := directory.CheckInMemory(filepath.Dir(m.config.Samba.DomainDir())); err != nil {
			return directory.Config{}, err
		}
		sealed, err := os.ReadFile(m.config.IdentityFile)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return directory.Config{}, fmt.Errorf("machine account: %w", err)
		}
		if m.stored, err = m.config.Key.Open(seal.NodeIdentity, string(m.config.Node), sealed); err != nil {
			return directory.Config{}, fmt.Errorf("machine account: remove %s to join again: %w", m.config.IdentityFile, err)
		}
		m.identity, m.isLoaded = m.stored, true
	}
	return m.config.directoryConfig(password, m.identity)
}

func (m *Membership) join(ctx context.Context, wanted directory.Config) (err error) {
	m.identity, err = m.member.Configure(ctx, wanted)
	if errors.Is(err, cairn.ErrTimeout) && ctx.Err() != nil {
		m.stopMember() // It hangs, and would block every later call.
	}
	wanted.Identity = m.identity
	storeErr := m.storeIdentity()
	works := err == nil || directory.IsWarning(err)
	if sambaErr := m.updateSamba(ctx, wanted); works && sambaErr != nil {
		return sambaErr
	} else if works && storeErr != nil {
		return &directory.DegradedError{Err: storeErr}
	}
	return err
}

func (m *Membership) leave(ctx context.Context, wanted directory.Config) error {
	if len(m.identity) == 0 { // An account of this name may belong to another computer by now.
		return nil
	}
	if err := m.member.Leave(ctx, wanted); err != nil {
		return fmt.Errorf("leave: %w", err)
	}
	m.identity = nil
	return m.storeIdentity()
}

func (m *Membership) storeIdentity() error {
	if bytes.Equal(m.identity, m.stored) {
		return nil
	}
	// Without an account, the file is empty.
	sealed, err := m.config.Key.Seal(seal.NodeIdentity, string(m.config.Node), m.identity)
	if err == nil {
		err = record.WriteFile(m.config.IdentityFile, sealed, 0o600)
	}
	if err != nil {
		return fmt.Errorf("store the machine account: %w", err)
	}
	m.stored = m.identity
	return nil
}

// updateSamba restarts smbd if the account has changed. Without an account it runs standalone.
func (m *Membership) updateSamba(ctx context.Context, wanted directory.Config) error {
	server := m.config.Samba
	domain, err := wanted.SambaDomain(m.config.Computer)
	if err != nil {
		return err
	}
	if domain != nil {
		domain.WinbindSocketDir = sandbox.WinbindSocketDir(server.DomainDir())
	}
	if !m.isSuspended && reflect.DeepEqual(domain, m.domain) {
		return nil
	}
	// An attempt that has used up its time must not leave the other shares without a server.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), restartTimeout)
	defer cancel()
	defer m.notify()
	m.isSuspended = true
	if err := server.Suspend(ctx, errors.New("samba restarts for its domain")); err != nil {
		return err
	}
	if err := server.Resume(ctx, domain); err != nil {
		return err
	}
	m.domain, m.isSuspended = domain, false
	return nil
}

func (m *Membership) setFailure(cause error) {
	text := ""
	if cause != nil {
		text = cause.Error()
	}
	if text != m.failure {
		m.failure = text
		m.config.Samba.SetDomainFailure(cause)
		m.notify()
	}
}

func (m *Membership) notify() {
	select {
	case m.changed <- struct{}{}:
	default: // A notification is already pending.
	}
}

func (m *Membership) ensureMember(ctx context.Context) (err error) {
	if m.member != nil && !m.member.HasExited() {
		return nil
	}
	m.stopMember()
	m.member, err = sandbox.StartNodeMember(ctx, m.config.Computer, m.config.Addresses, m.config.Samba.DomainDir(), m.config.Logger)
	return err
}

func (m *Membership) stopMember() {
	if m.member != nil {
		m.member.Stop()
		m.member = nil
	}
}

// pause waits until the next attempt is due after one that had the given result and password.
func (m *Membership) pause(ctx context.Context, result error, password string) {
	delay := checkInterval
	if errors.Is(result, cairn.ErrUnauthenticated) || errors.Is(result, cairn.ErrDenied) {
		delay = rejectedInterval
	} else if result != nil && !directory.IsWarning(result) {
		delay = retryInterval
	}
	ctx, cancel := context.WithTimeout(ctx, delay)
	defer cancel()
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		if m.member != nil && m.member.HasExited() {
			return
		}
		if result != nil {
			if now, err := m.config.readPassword(); err == nil && now != password {
				return
			}
		}
	}
}
