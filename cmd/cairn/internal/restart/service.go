// Package restart is a server's part in a rolling restart. See DESIGN.md.
package restart

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/program"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// The states of a node in a rolling restart, as the API names them.
const (
	None = "none"
	Due  = "due"
	Done = "done"
)

// stateFile is in the data directory during a rolling restart. It has the ID of the run that must end.
const stateFile = "restart"

// doneLifetime is how long an interrupted rolling restart can be continued. A later one has another
// reason, such as a new Samba, which the server cannot see.
const doneLifetime = 24 * time.Hour

// Member is the node's member of the cluster.
type Member interface {
	Announced() bool
	View() *fsm.View
}

// Service restarts its server on request. Set the exported fields before it serves.
type Service struct {
	peerv1.UnimplementedRestartServiceServer
	// Program is nil if only the supervisor can restart the server, as in a pod.
	Program *Program
	// CheckProcess returns an error if this process cannot start the next server. It may be nil.
	CheckProcess func() error
	// Stop begins a clean stop, and does not wait for it.
	Stop func()

	dataDir, run string
	member       Member
	isRequested  atomic.Bool
	writing      sync.Mutex
}

// NewService returns the service for one run of a server.
func NewService(dataDir string, member Member) *Service {
	return &Service{dataDir: dataDir, member: member, run: uuid.NewString()}
}

// IsRequested reports whether the server stops in order to start again.
func (s *Service) IsRequested() bool { return s.isRequested.Load() }

// ControlRestart implements peerv1.RestartServiceServer.
func (s *Service) ControlRestart(ctx context.Context, request *peerv1.ControlRestartRequest) (_ *peerv1.ControlRestartResponse, err error) {
	if s.Program == nil {
		return nil, fmt.Errorf("cannot restart itself; let its supervisor, such as Kubernetes, restart the servers: %w", cairn.ErrPrecondition)
	}
	response := &peerv1.ControlRestartResponse{RunId: s.run, IsOutdated: s.Program.isOutdated()}
	response.Version, _ = program.Version()
	if request.GetChecks() {
		if response.InstalledVersion, err = s.Program.check(ctx, s.member.View().CommandVersion()); err == nil && s.CheckProcess != nil {
			err = s.CheckProcess()
		}
		if err != nil {
			return nil, err
		}
	}
	if err := s.writeState(request.GetState()); err != nil {
		return nil, fmt.Errorf("cannot record the progress of the restart: %w", err)
	}
	if response.State, err = s.readState(); err != nil {
		return nil, fmt.Errorf("cannot read the progress of the restart: %w", err)
	}
	if request.GetRestartsRun() == s.run && !s.isRequested.Swap(true) {
		s.Stop()
	}
	response.IsReady = s.member.Announced() && !s.IsRequested()
	return response, nil
}

func (s *Service) writeState(state string) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	path := filepath.Join(s.dataDir, stateFile)
	switch state {
	case "":
		return nil
	case Due:
		return record.WriteFile(path, []byte(s.run), 0o600)
	case Done:
		return record.WriteFile(path, nil, 0o600)
	case None:
		if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	return fmt.Errorf("state %q: want none, due or done: %w", state, cairn.ErrInvalid)
}

func (s *Service) readState() (string, error) {
	path := filepath.Join(s.dataDir, stateFile)
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return None, nil
	} else if err != nil {
		return "", err
	}
	switch run, err := os.ReadFile(path); {
	case err != nil:
		return "", err
	case string(run) == s.run:
		return Due, nil
	case time.Since(info.ModTime()) > doneLifetime:
		return None, nil
	}
	return Done, nil
}
