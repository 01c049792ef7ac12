package cli

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// now is the fixed clock time of all tests.
var now = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// fakeServer serves the API with fixed data on a loopback port. It uses the same TLS setup as a
// cluster, so commands run through the real client. Changes take effect gradually, as in a cluster:
// each poll of a changing resource advances it by one state and publishes an event.
type fakeServer struct {
	pb.UnimplementedShareServiceServer
	pb.UnimplementedVolumeServiceServer
	pb.UnimplementedReplicaServiceServer
	pb.UnimplementedSnapshotServiceServer
	pb.UnimplementedGroupServiceServer
	pb.UnimplementedBackupServiceServer
	pb.UnimplementedAccessServiceServer
	pb.UnimplementedTypeServiceServer
	pb.UnimplementedQuotaServiceServer
	pb.UnimplementedTaskServiceServer
	pb.UnimplementedUserServiceServer
	pb.UnimplementedEventServiceServer
	pb.UnimplementedClusterServiceServer
	pb.UnimplementedNodeServiceServer
	pb.UnimplementedPoolServiceServer

	address string
	config  string // path of the client configuration file

	mu             sync.Mutex
	changed        *sync.Cond
	requests       []string         // received requests, without idempotency tokens
	fail           map[string]error // errors to return, keyed by method name
	pendingSteps   []func()         // queued state changes; each poll applies one
	events         []*pb.Event
	streamFailures int       // number of event streams that fail after their first event
	isStuck        bool      // if set, queued state changes are never applied
	repeatsEvent   bool      // if set, event streams first resend the last event that the client has seen
	fault          *pb.Fault // if set, tasks fail with this fault
	fakeState
	networks fakeNetworks
}

// fakeState holds the resources of a fakeServer.
type fakeState struct {
	shares        []*pb.Share
	snapshots     []*pb.Snapshot
	rules         []*pb.AccessRule
	attachments   []*pb.Attachment // attachments of volume/db
	nodes         []*pb.Node
	pools         []*pb.Pool
	sharesOnNode  []string // shares that remain on the drained node
	drainBlockers []string // reasons why some of those shares cannot move
}

func newFakeServer(t *testing.T) *fakeServer {
	t.Helper()
	srv := &fakeServer{fail: map[string]error{}, fakeState: newTestState(), events: newTestEvents()}
	srv.changed = sync.NewCond(&srv.mu)
	ca, caKey := newCA(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(
		grpc.Creds(credentials.NewTLS(&tls.Config{
			MinVersion: tls.VersionTLS13, NextProtos: []string{"h2"}, ClientAuth: tls.RequireAndVerifyClientCert,
			ClientCAs: newCertPool(ca), Certificates: []tls.Certificate{newKeyPair(t, ca, caKey, "cairn://node/0199-node")},
		})),
		grpc.UnaryInterceptor(srv.interceptRequest))
	registerServices(server, srv)
	go server.Serve(listener) //nolint:errcheck // it ends with Stop
	t.Cleanup(server.Stop)
	srv.address = listener.Addr().String()
	srv.config = filepath.Join(t.TempDir(), "client.toml")
	writeClientConfig(t, srv.config, srv.newClientConfig(t, ca, caKey))
	return srv
}

func registerServices(server *grpc.Server, srv *fakeServer) {
	pb.RegisterShareServiceServer(server, srv)
	pb.RegisterVolumeServiceServer(server, srv)
	pb.RegisterReplicaServiceServer(server, srv)
	pb.RegisterSnapshotServiceServer(server, srv)
	pb.RegisterGroupServiceServer(server, srv)
	pb.RegisterBackupServiceServer(server, srv)
	pb.RegisterAccessServiceServer(server, srv)
	pb.RegisterTypeServiceServer(server, srv)
	pb.RegisterQuotaServiceServer(server, srv)
	pb.RegisterTaskServiceServer(server, srv)
	pb.RegisterUserServiceServer(server, srv)
	pb.RegisterEventServiceServer(server, srv)
	pb.RegisterClusterServiceServer(server, srv)
	pb.RegisterNodeServiceServer(server, srv)
	pb.RegisterPoolServiceServer(server, srv)
	srv.networks.register(server)
}

func (srv *fakeServer) newClientConfig(t *testing.T, ca *x509.Certificate, caKey *ecdsa.PrivateKey) client.Config {
	t.Helper()
	pair := newKeyPair(t, ca, caKey, "cairn://user/ann")
	der, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	return client.Config{
		Addresses: []string{srv.address}, CA: encodePEM("CERTIFICATE", ca.Raw),
		Certificate: encodePEM("CERTIFICATE", pair.Certificate[0]), Key: encodePEM("PRIVATE KEY", der),
	}
}

func writeClientConfig(t *testing.T, path string, cfg client.Config) {
	t.Helper()
	if err := os.WriteFile(path, cfg.TOML(), 0o600); err != nil {
		t.Fatal(err)
	}
}

// interceptRequest records every request and injects the configured errors.
func (srv *fakeServer) interceptRequest(ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	method := info.FullMethod[strings.LastIndex(info.FullMethod, "/")+1:]
	srv.mu.Lock()
	srv.requests = append(srv.requests, method+" "+formatRequest(request.(proto.Message)))
	err := srv.fail[method]
	srv.mu.Unlock()
	if err != nil {
		return nil, errs.ToStatus(err)
	}
	return handle(ctx, request)
}

// formatRequest returns a request as JSON, without the random idempotency token and CSR.
func formatRequest(message proto.Message) string {
	encoded, err := protojson.Marshal(message)
	if err != nil {
		return err.Error()
	}
	var fields structpb.Struct
	if err := protojson.Unmarshal(encoded, &fields); err != nil {
		return err.Error()
	}
	delete(fields.Fields, "csr")
	if mutation := fields.Fields["mutation"].GetStructValue(); mutation != nil {
		delete(mutation.Fields, "token")
		if len(mutation.Fields) == 0 {
			delete(fields.Fields, "mutation")
		}
	}
	text, err := marshalCompactJSON(&fields)
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// takeRequests returns the recorded requests and clears the record.
func (srv *fakeServer) takeRequests() []string {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	requests := srv.requests
	srv.requests = nil
	return requests
}

// invocation describes one run of the CLI: its arguments, environment and input.
type invocation struct {
	args      []string
	env       map[string]string
	stdin     string
	terminals string // names of the streams that are terminals, such as "stdin stderr"
}

// cliOutput holds the output and exit code of an invocation.
type cliOutput struct {
	stdout, stderr string
	code           int
}

func (srv *fakeServer) runCommand(ctx context.Context, r invocation) cliOutput {
	env := map[string]string{"CAIRN_CONFIG": srv.config, "HOME": "/nonexistent"}
	for k, v := range r.env {
		env[k] = v
	}
	r.env = env
	return runCLI(ctx, r)
}

// runCLI runs a command in-process, without configuring a server for it.
func runCLI(ctx context.Context, r invocation) cliOutput {
	stdin := strings.NewReader(r.stdin)
	var stdout, stderr bytes.Buffer
	app := &App{
		Getenv: func(key string) string { return r.env[key] },
		Stdin:  stdin, Stdout: &stdout, Stderr: &stderr,
		Terminal: func(stream any) bool {
			name := map[any]string{stdin: "stdin", &stdout: "stdout", &stderr: "stderr"}[stream]
			return name != "" && strings.Contains(r.terminals, name)
		},
		Now:      func() time.Time { return now },
		Hostname: func() (string, error) { return cmp.Or(r.env["HOSTNAME"], "web1"), nil },
		Initiator: func() (string, error) {
			if name := r.env["INITIATOR"]; name != "" {
				return name, nil
			}
			return "", errors.New("open /etc/iscsi/initiatorname.iscsi: permission denied")
		},
		Dial: client.Dial,
	}
	code := app.Run(ctx, r.args)
	return cliOutput{stdout.String(), stderr.String(), code}
}

func newCA(t *testing.T) (*x509.Certificate, *ecdsa.PrivateKey) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "lab"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
	}
	return signCertificate(t, template, template, &key.PublicKey, key), key
}

func signCertificate(t *testing.T, template, parent *x509.Certificate, public *ecdsa.PublicKey, by *ecdsa.PrivateKey) *x509.Certificate {
	t.Helper()
	der, err := x509.CreateCertificate(rand.Reader, template, parent, public, by)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return cert
}

// newKeyPair returns a key and a certificate signed by ca, with holder as its URI SAN.
func newKeyPair(t *testing.T, ca *x509.Certificate, caKey *ecdsa.PrivateKey, holder string) tls.Certificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	uri, err := url.Parse(holder)
	if err != nil {
		t.Fatal(err)
	}
	cert := signCertificate(t, &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "lab"}, URIs: []*url.URL{uri},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, DNSNames: []string{"localhost"},
		KeyUsage: x509.KeyUsageDigitalSignature, NotBefore: ca.NotBefore, NotAfter: ca.NotAfter,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
	}, ca, &key.PublicKey, caKey)
	return tls.Certificate{Certificate: [][]byte{cert.Raw}, PrivateKey: key}
}

func newCertPool(ca *x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(ca)
	return pool
}

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
