package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/fileserver/filecopy"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// openFilesMaxAge is how long a copy relies on a list of open files, each of which runs a program.
	openFilesMaxAge  = time.Second
	openFilesTimeout = 15 * time.Second
)

// ServedShares gives access to the shares that this node serves.
type ServedShares interface {
	// Write calls write with the share's directory, and cancels it when the export is withdrawn.
	Write(ctx context.Context, share *cairn.Share, write func(ctx context.Context, root string, checkServed func() error) error) error
	OpenFiles(context.Context, *cairn.Share) ([]drivers.OpenFile, error)
	OpenBackup(ctx context.Context, repository, id string) (filecopy.Source, error)
}

// ImportFiles implements server.FileCopier.
func (f *Files) ImportFiles(ctx context.Context, node cairn.NodeID, target *pb.ImportTarget,
	receive func() (*pb.ImportFilesRequest, error), send func(*pb.ImportFilesResponse) error,
) error {
	if node == f.self {
		return f.importLocal(ctx, target, receive, send)
	}
	conn, err := f.peers.Conn(ctx, node)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := peerv1.NewFileServiceClient(conn).Import(ctx)
	if err != nil {
		return fromCopyCall(err)
	}
	for request := (&pb.ImportFilesRequest{Target: target}); ; {
		// If Send fails, Recv returns the cause.
		if err := stream.Send(&peerv1.ImportRequest{Request: request}); err != nil || len(request.GetEntries()) > 0 || request.GetDone() {
			response, err := stream.Recv()
			if err != nil {
				return fromCopyCall(err)
			}
			if err := send(response.GetResponse()); err != nil || request.GetDone() && len(request.GetEntries()) == 0 {
				return err
			}
		}
		if request, err = receive(); err != nil {
			return err
		}
	}
}

// RestoreFiles implements server.FileCopier.
func (f *Files) RestoreFiles(ctx context.Context, node cairn.NodeID, request *pb.RestoreFilesRequest, send func(*pb.CopyReport) error) error {
	if node == f.self {
		return f.restoreLocal(ctx, request, send)
	}
	conn, err := f.peers.Conn(ctx, node)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := peerv1.NewFileServiceClient(conn).Restore(ctx, &peerv1.RestoreRequest{Request: request})
	for err == nil {
		var response *peerv1.RestoreResponse
		if response, err = stream.Recv(); err == io.EOF {
			return nil
		} else if err == nil {
			if err := send(response.GetReport()); err != nil {
				return err
			}
		}
	}
	return fromCopyCall(err)
}

func fromCopyCall(err error) error {
	if st := status.Convert(err); len(st.Details()) == 0 && st.Code() == codes.Unimplemented {
		return fmt.Errorf("its node runs a version that cannot copy files into a share; upgrade that node: %w", cairn.ErrUpgrade)
	}
	return fromFileCall(err)
}

// Import implements peerv1.FileServiceServer.
func (f *Files) Import(stream peerv1.FileService_ImportServer) error {
	receive := func() (*pb.ImportFilesRequest, error) {
		message, err := stream.Recv()
		return message.GetRequest(), err
	}
	first, err := receive()
	if err != nil {
		return err
	}
	return errs.ToStatus(f.importLocal(stream.Context(), first.GetTarget(), receive, func(response *pb.ImportFilesResponse) error {
		return stream.Send(&peerv1.ImportResponse{Response: response})
	}))
}

// Restore implements peerv1.FileServiceServer.
func (f *Files) Restore(request *peerv1.RestoreRequest, stream peerv1.FileService_RestoreServer) error {
	return errs.ToStatus(f.restoreLocal(stream.Context(), request.GetRequest(), func(report *pb.CopyReport) error {
		return stream.Send(&peerv1.RestoreResponse{Report: report})
	}))
}

// untilDone returns when ctx is done, so that a slow client cannot delay a failover. The call may
// then still be running; it ends with the stream.
func untilDone[T any](ctx context.Context, call func() (T, error)) (zero T, _ error) {
	if ctx.Err() != nil {
		return zero, context.Cause(ctx)
	}
	var result T
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = call()
		done <- err
	}()
	select {
	case err := <-done:
		return result, err
	case <-ctx.Done():
		return zero, context.Cause(ctx)
	}
}

func sendUntilDone[T any](ctx context.Context, send func(T) error) func(T) error {
	return func(message T) error {
		_, err := untilDone(ctx, func() (any, error) { return nil, send(message) })
		return err
	}
}

func (f *Files) importLocal(ctx context.Context, target *pb.ImportTarget, receive func() (*pb.ImportFilesRequest, error), send func(*pb.ImportFilesResponse) error) error {
	return f.withShare(ctx, target.GetShare(), func(ctx context.Context, v *fsm.View, share *cairn.Share, to filecopy.Share) error {
		return filecopy.Import(ctx, to, target, describeProject(v, share),
			func() (*pb.ImportFilesRequest, error) { return untilDone(ctx, receive) }, sendUntilDone(ctx, send))
	})
}

func (f *Files) restoreLocal(ctx context.Context, request *pb.RestoreFilesRequest, send func(*pb.CopyReport) error) error {
	return f.withShare(ctx, request.GetShare(), func(ctx context.Context, v *fsm.View, share *cairn.Share, to filecopy.Share) (err error) {
		var adopt func(fd int) error
		if to.IsSMB {
			if adopt, err = newAdopter(v, share, to.Root); err != nil {
				return err
			}
		}
		restore := func(source filecopy.Source) error {
			return filecopy.Restore(ctx, to, describeProject(v, share), source, request, adopt, sendUntilDone(ctx, send))
		}
		if request.GetSnapshot() == "" {
			source, err := f.Shares.OpenBackup(ctx, request.GetRepository(), request.GetId())
			if err != nil {
				return err
			}
			return restore(source)
		}
		return f.withSnapshot(ctx, &peerv1.FileLocation{Replica: string(share.Active), Snapshot: request.GetSnapshot()}, func(s *openSnapshot) error {
			if err := restore(filecopy.Snapshot{Root: s.root, Check: func() error { return s.checkState(s.viewer.View()) }}); err != nil {
				return s.explain(ctx, err)
			}
			return s.checkIntact(ctx)
		})
	})
}

// withShare calls write while this node serves the share.
func (f *Files) withShare(ctx context.Context, id string, write func(context.Context, *fsm.View, *cairn.Share, filecopy.Share) error) error {
	v, err := f.viewer.ReadView(ctx)
	if err != nil {
		return err
	}
	share := v.Share(cairn.ShareID(id))
	if share == nil {
		return cairn.ErrNotFound
	}
	return f.Shares.Write(ctx, share, func(ctx context.Context, path string, checkServed func() error) error {
		root, err := tree.Open(unix.AT_FDCWD, path+"/.")
		if err != nil {
			return fmt.Errorf("%v: %w", err, cairn.ErrUnavailable)
		}
		defer root.Release()
		to := filecopy.Share{Root: root, IsSMB: share.Protocol == cairn.ProtocolSMB, CheckServed: checkServed}
		if to.IsSMB {
			to.FindUser = f.newUserFinder(share)
		}
		return write(ctx, v, share, to)
	})
}

func (f *Files) newUserFinder(share *cairn.Share) func(context.Context, string) (string, error) {
	var mu sync.Mutex
	var listedAt time.Time
	users := make(map[string]string)
	return func(ctx context.Context, path string) (string, error) {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(listedAt) > openFilesMaxAge {
			ctx, cancel := context.WithTimeout(ctx, openFilesTimeout)
			defer cancel()
			files, err := f.Shares.OpenFiles(ctx, share)
			if err != nil && (!errors.Is(err, cairn.ErrUnavailable) || hasRules(f.viewer.View(), share)) {
				return "", err
			}
			clear(users)
			for _, file := range files {
				name, _, _ := strings.Cut(file.Path, ":")
				users[strings.ToUpper(name)] = file.User + " at " + file.Client
			}
			listedAt = time.Now()
		}
		return users[strings.ToUpper(path)], nil
	}
}

func hasRules(v *fsm.View, share *cairn.Share) bool {
	for range v.RulesOf(share.ID, "") {
		return true
	}
	return false
}

// describeProject lists the logins of the share's project, and the users with a role in it.
func describeProject(v *fsm.View, share *cairn.Share) filecopy.Project {
	p := filecopy.Project{Cluster: string(v.Cluster().ID), Users: make(map[string]uint32), Groups: make(map[string][]uint32)}
	add := func(who string) uint32 {
		p.Users[who] = cairn.LoginUID(cairn.Login(share.Project, who))
		for rule := range v.RulesOfLogin(share.Project, who) {
			p.Users[who] = rule.LoginUID()
		}
		return p.Users[who]
	}
	for rule := range v.RulesOf(share.ID, "") {
		p.IsInDomain = p.IsInDomain || rule.Kind == cairn.AccessDomain
	}
	for other := range v.Shares(share.Project) {
		for rule := range v.RulesOf(other.ID, "") {
			if other.Protocol == cairn.ProtocolSMB && rule.Kind == cairn.AccessUser {
				add(rule.Who)
			}
		}
	}
	for user := range v.Users() {
		// An error only means that the user cannot log in through a group.
		if login, _ := v.MemberLogin(share.Project, user); v.NamesakeOfLogin(share.Project, login.Who) != nil || len(v.GroupsOfUser(share.Project, user.Name)) > 0 {
			uid := add(login.Who)
			for _, group := range v.GroupsOfUser(share.Project, user.Name) {
				p.Groups[group] = append(p.Groups[group], uid)
			}
		}
	}
	return p
}

func newAdopter(v *fsm.View, share *cairn.Share, root *tree.Dir) (func(fd int) error, error) {
	var accounts []samba.Account
	hasGuests := false
	for rule := range v.RulesOf(share.ID, "") {
		if hasGuests = hasGuests || rule.Kind == cairn.AccessIP; rule.Initiator != "" {
			accounts = append(accounts, samba.Account{Name: rule.Initiator, UID: rule.UID})
		}
	}
	return samba.NewAdopter(root, string(v.Cluster().ID), accounts, hasGuests)
}
