package rest

import (
	"context"
	"errors"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// API has the clients of Cairn's API, with the caller's rights.
type API struct {
	// Conn is the connection of the clients. It retries calls during an election.
	Conn grpc.ClientConnInterface

	Access      pb.AccessServiceClient
	Annotations pb.AnnotationServiceClient
	Backups     pb.BackupServiceClient
	Cluster     pb.ClusterServiceClient
	Events      pb.EventServiceClient
	Groups      pb.GroupServiceClient
	GroupTypes  pb.GroupTypeServiceClient
	Nodes       pb.NodeServiceClient
	Pools       pb.PoolServiceClient
	Quotas      pb.QuotaServiceClient
	Replicas    pb.ReplicaServiceClient
	Shares      pb.ShareServiceClient
	Snapshots   pb.SnapshotServiceClient
	Tasks       pb.TaskServiceClient
	Types       pb.TypeServiceClient
	Volumes     pb.VolumeServiceClient

	Networks         pb.NetworkServiceClient
	SecurityServices pb.SecurityServiceServiceClient
	Servers          pb.ShareServerServiceClient

	Accounts pb.AccountServiceClient
	Projects pb.ProjectServiceClient
	Tokens   pb.TokenServiceClient
	Users    pb.UserServiceClient
}

func newAPI(conn grpc.ClientConnInterface) API {
	c := retryingConn{conn}
	return API{
		c, pb.NewAccessServiceClient(c), pb.NewAnnotationServiceClient(c), pb.NewBackupServiceClient(c), pb.NewClusterServiceClient(c),
		pb.NewEventServiceClient(c), pb.NewGroupServiceClient(c), pb.NewGroupTypeServiceClient(c), pb.NewNodeServiceClient(c), pb.NewPoolServiceClient(c),
		pb.NewQuotaServiceClient(c), pb.NewReplicaServiceClient(c), pb.NewShareServiceClient(c), pb.NewSnapshotServiceClient(c),
		pb.NewTaskServiceClient(c), pb.NewTypeServiceClient(c), pb.NewVolumeServiceClient(c),
		pb.NewNetworkServiceClient(c), pb.NewSecurityServiceServiceClient(c), pb.NewShareServerServiceClient(c),
		pb.NewAccountServiceClient(c), pb.NewProjectServiceClient(c), pb.NewTokenServiceClient(c), pb.NewUserServiceClient(c),
	}
}

// Calls are retried for longer than an election takes.
const (
	retryInterval = 200 * time.Millisecond
	retryWindow   = 15 * time.Second
)

// retryingConn repeats a call with the same idempotency token while the cluster has no leader.
// OpenStack's clients have no such tokens, so their own retry could create a second resource.
type retryingConn struct{ grpc.ClientConnInterface }

// Invoke implements grpc.ClientConnInterface.
func (c retryingConn) Invoke(ctx context.Context, method string, request, reply any, options ...grpc.CallOption) error {
	if message, ok := request.(proto.Message); ok {
		request = withIdempotencyToken(message)
	}
	for start := time.Now(); ; {
		err := c.ClientConnInterface.Invoke(ctx, method, request, reply, options...)
		if !errors.Is(err, cairn.ErrUnavailable) && !errors.Is(err, cairn.ErrUnknownOutcome) || time.Since(start) > retryWindow {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(retryInterval):
		}
	}
}

// withIdempotencyToken returns a copy of a change that has a token. It returns reads unchanged.
func withIdempotencyToken(request proto.Message) proto.Message {
	field := request.ProtoReflect().Descriptor().Fields().ByName("mutation")
	if field == nil || request.ProtoReflect().Has(field) {
		return request
	}
	request = proto.Clone(request)
	request.ProtoReflect().Set(field, protoreflect.ValueOfMessage((&pb.Mutation{Token: uuid.NewString()}).ProtoReflect()))
	return request
}

// Page is a response of a list method of Cairn's API.
type Page interface{ GetNextPageToken() string }

// AllPages calls list until it has returned the last page, and collects the items of the pages.
func AllPages[P Page, T any](list func(pageToken string) (P, error), items func(P) []T) (all []T, _ error) {
	for token := ""; ; {
		page, err := list(token)
		if err != nil {
			return nil, err
		}
		all = append(all, items(page)...)
		if token = page.GetNextPageToken(); token == "" {
			return all, nil
		}
	}
}
