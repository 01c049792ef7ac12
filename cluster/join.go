package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// JoinConfig configures Join.
type JoinConfig struct {
	DataDir string
	Token   string
	Name    string   // the node's name, if the token has none
	Hosts   []string // names and addresses of this machine, for its certificate
	// Now returns the wall-clock time, which the leader compares with its own. If nil, time.Now is
	// used.
	Now func() time.Time
	// Dial connects to a member. If nil, the host's network is used.
	Dial Dial
	// Version is the newest command version that the node supports. 0 means fsm.CurrentVersion.
	Version uint32
	// IsWitness makes the machine the cluster's witness, in place of a former one.
	IsWitness bool
	// UnlockSecret is the output of the machine's unlock command. A locked cluster needs it.
	UnlockSecret []byte
}

// Join makes this machine a node of the token's cluster. It verifies that a member presents the
// pinned CA, exchanges the token for a certificate and the cluster's keys, and commits them to the
// data directory with one rename. After a crash it can be retried with the same token and
// directory.
func Join(ctx context.Context, c JoinConfig) (*Identity, error) {
	ctx, cancel := withDefaultTimeout(ctx, DefaultTiming().Call)
	defer cancel()
	if c.Now == nil {
		c.Now = wallClock
	}
	if c.Dial == nil {
		c.Dial = dialTCP
	}
	token, err := ParseToken(c.Token)
	if err != nil {
		return nil, err
	}
	var chosenName string
	if token.Name == "" {
		if err := cairn.CheckName("node", c.Name); err != nil {
			return nil, err
		}
		token.Name, chosenName = c.Name, c.Name
	}
	candidate, err := identity.NewLockedCandidate(c.DataDir, token, c.Hosts, c.UnlockSecret)
	if err != nil {
		return nil, err
	}
	failed := []error{fmt.Errorf("join: no member answers: %w", cairn.ErrUnavailable)}
	for _, address := range token.Addresses {
		request := &peerv1.JoinRequest{
			TokenId: string(token.ID), Secret: token.Secret, CertificateRequest: candidate.Request, WallTime: c.Now().UnixNano(), CommandVersion: cmp.Or(c.Version, fsm.CurrentVersion),
			Name: chosenName, CanLock: len(c.UnlockSecret) > 0,
		}
		if c.IsWitness {
			request.CertificateRequest, request.WitnessCertificateRequest = nil, candidate.Request
		}
		response, err := sendJoinRequest(ctx, c.Dial, address, request, token.Fingerprint)
		if err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", address, err))
			continue
		}
		if c.IsWitness && !response.GetSupportsWitness() {
			return nil, fmt.Errorf("join: the cluster's leader runs an older version of Cairn that knows no witness; upgrade all nodes first: %w", cairn.ErrUpgrade)
		}
		if response.GetNeedsLock() {
			return nil, errors.Join(identity.ErrNoUnlockCommand, candidate.Discard())
		}
		if err := errorFromPB(response.GetRefused()); err != nil {
			return nil, err
		}
		grant, err := grantFromResponse(response)
		if err != nil {
			return nil, err
		}
		grant.IsWitness = c.IsWitness
		return candidate.Accept(grant)
	}
	return nil, combineJoinErrors(failed)
}

// sendJoinRequest sends the request to one member, after verifying the member's CA against
// fingerprint.
func sendJoinRequest(ctx context.Context, dial Dial, address string, request *peerv1.JoinRequest, fingerprint string) (*peerv1.JoinResponse, error) {
	secure, err := dialTLS(ctx, dial, address, identity.PinnedConfig(fingerprint))
	if err != nil {
		return nil, err
	}
	defer secure.Close()
	used := make(chan net.Conn, 1)
	used <- secure
	conn, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(establishedTLS{}),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			select {
			case first := <-used:
				return first, nil
			default:
				return nil, errors.New("connection was lost")
			}
		}),
		grpc.WithDisableRetry())
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	response, err := peerv1.NewJoinServiceClient(conn).Join(ctx, request)
	return response, errorFromStatus(err)
}

func grantFromResponse(response *peerv1.JoinResponse) (identity.Grant, error) {
	cluster := response.GetCluster()
	grant := identity.Grant{
		Cluster: cairn.Cluster{
			ID: cairn.ClusterID(cluster.GetId()), Name: cluster.GetName(),
			CAFingerprint: cluster.GetCaFingerprint(), CreatedAt: cluster.GetCreatedAt(),
		},
		Certificate: response.GetCertificate(), AuthorityPEM: response.GetAuthorityCertificatePem(), SignerPEM: response.GetAuthorityKeyPem(),
		GossipKey: response.GetGossipKey(), ClusterKey: response.GetClusterKey(), Patience: int(response.GetPatience()),
		PeerAddresses: response.GetPeerAddresses(),
		Recovery:      cairn.RecoveryKey{Public: response.GetRecoveryPublic(), Sealed: response.GetRecoverySealed()},
	}
	if len(response.GetRegisterPools()) == 0 {
		return grant, nil
	}
	_, command, err := fsm.Decode(response.GetRegisterPools())
	if err != nil {
		return grant, fmt.Errorf("join: pools of the node: %w", err)
	}
	if registration, ok := command.(*fsm.RegisterPools); ok {
		grant.Pools = registration.Pools
	}
	return grant, nil
}

// combineJoinErrors formats a summary error, failed[0], and the errors of all attempted addresses
// as one line. If only one address was tried, it returns only that address's error.
func combineJoinErrors(failed []error) error {
	if len(failed) == 2 {
		return fmt.Errorf("join: %w", failed[1])
	}
	err := failed[0]
	for _, next := range failed[1:] {
		err = fmt.Errorf("%w; %w", err, next)
	}
	return err
}
