package cluster

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Backup holds everything needed to restore a cluster: its CA, keys and state. Anyone who can read
// a backup can impersonate every node and user.
//
// The encoding is one line of JSON, followed by the state in the format of a Raft snapshot.
type Backup struct {
	Version   int // version of the backup format
	Cluster   cairn.Cluster
	Authority []byte // CA certificates as PEM; Signer holds their keys
	Signer    []byte
	GossipKey []byte
	// ClusterKey derives secrets that are never stored, such as attachment passwords.
	ClusterKey []byte
	Keyring    identity.Keyring `json:",omitempty"` // opens the keys of volumes in the state
	Patience   int
	Node       string // name of the node that wrote the backup
	At         int64
	Term       uint64 // Raft term of that node's last log entry

	state *fsm.Machine
}

const backupVersion = 1

// maxBackupHeader limits the JSON header. Keys and certificates need far less.
const maxBackupHeader = 1 << 20

// View returns the state stored in the backup.
func (b *Backup) View() *fsm.View { return b.state.View() }

// WriteBackup writes a backup of this node's CA, keys and state to out.
func (n *Node) WriteBackup(out io.Writer) error {
	cluster := n.View().Cluster()
	if cluster == nil {
		return fmt.Errorf("node %s: has no state yet; try again when it has joined: %w", n.identity.Name, cairn.ErrUnavailable)
	}
	authority, signer, err := n.identity.EncodeAuthorities()
	if err != nil {
		return err
	}
	state, ring := n.machine.Snapshot(), n.identity.Keyring()
	for _, id := range state.View().UsedWrappingKeys() {
		if !ring.Has(id) {
			return fmt.Errorf("node %s: lacks wrapping key %s, which encrypted volumes need; try again, or use another node: %w", n.identity.Name, id, cairn.ErrUnavailable)
		}
	}
	_, term := n.engine.LastLog()
	header, err := json.Marshal(Backup{
		Version: backupVersion, Cluster: *cluster, Authority: authority, Signer: signer,
		GossipKey: n.identity.GossipKey, ClusterKey: n.identity.ClusterKey, Keyring: ring, Patience: n.identity.Patience,
		Node: n.identity.Name, At: n.config.Now().UnixNano(), Term: term,
	})
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	if _, err := out.Write(append(header, '\n')); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	_, err = state.WriteTo(out)
	return err
}

// ReadBackup reads and validates a complete backup.
func ReadBackup(in io.Reader) (*Backup, error) {
	reader := bufio.NewReaderSize(in, maxBackupHeader)
	header, err := reader.ReadSlice('\n')
	if err != nil {
		return nil, fmt.Errorf("backup: cannot read its header: %w: %w", err, cairn.ErrCorrupt)
	}
	b := &Backup{state: fsm.New()}
	if err := json.Unmarshal(header, b); err != nil {
		return nil, fmt.Errorf("backup: %w: %w", err, cairn.ErrCorrupt)
	}
	if b.Version != backupVersion {
		return nil, fmt.Errorf("backup: has format %d, but this program reads format %d: %w", b.Version, backupVersion, cairn.ErrUpgrade)
	}
	if err := b.state.Restore(reader); err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	return b, nil
}

// FetchBackup downloads a backup from the local server at address. It authenticates with the node
// certificate in dataDir.
func FetchBackup(ctx context.Context, dataDir, address string) (data []byte, err error) {
	return FetchBackupWithKey(ctx, dataDir, nil, address)
}

// FetchBackupWithKey is FetchBackup for a data directory that may be locked.
func FetchBackupWithKey(ctx context.Context, dataDir string, key identity.Key, address string) (data []byte, err error) {
	id, err := loadStorageIdentity(dataDir, key)
	if err != nil {
		return nil, err
	}
	conn, err := newClientConn(id, dialTCP, address)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	stream, err := peerv1.NewPeerServiceClient(conn).Backup(ctx, &peerv1.BackupRequest{})
	if err != nil {
		return nil, errorFromStatus(err)
	}
	var all bytes.Buffer
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return all.Bytes(), nil
		}
		if err != nil {
			return nil, fmt.Errorf("backup from %s: %w", address, errorFromStatus(err))
		}
		all.Write(part.GetData())
	}
}

// backupChunkSize is the number of backup bytes sent per message.
const backupChunkSize = 256 << 10

// Backup implements peerv1.PeerServiceServer. It serves only callers with this node's own
// certificate, because no node needs another node's keys.
func (s *peerServer) Backup(_ *peerv1.BackupRequest, stream grpc.ServerStreamingServer[peerv1.BackupResponse]) error {
	id, err := Caller(stream.Context())
	if err == nil && id != s.node.identity.Node {
		err = fmt.Errorf("node %s: may only back up its own state: %w", s.node.nodeName(id), cairn.ErrDenied)
	}
	if err != nil {
		return errorToStatus(err)
	}
	out := bufio.NewWriterSize(backupStreamWriter{stream}, backupChunkSize)
	if err := errors.Join(s.node.WriteBackup(out), out.Flush()); err != nil {
		return errorToStatus(err)
	}
	return nil
}

// backupStreamWriter sends each write as one message of a backup stream.
type backupStreamWriter struct {
	grpc.ServerStreamingServer[peerv1.BackupResponse]
}

func (p backupStreamWriter) Write(data []byte) (int, error) {
	if err := p.Send(&peerv1.BackupResponse{Data: data}); err != nil {
		return 0, err
	}
	return len(data), nil
}
