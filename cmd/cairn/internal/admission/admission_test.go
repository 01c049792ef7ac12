package admission

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestHTTPRequestsAreLimited(t *testing.T) {
	entered, finish := make(chan struct{}), make(chan struct{})
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			close(entered)
			<-finish
		}
	}))
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	server.Listener = drivers.LimitConnections(server.Listener, drivers.ConnLimits{Idle: 256, Active: 2, PerClient: 1})
	LimitHTTPRequests(server.Config, func(r *http.Request) string { return r.URL.RawQuery })
	server.StartTLS()
	defer server.Close()
	get := func(path string) int {
		response, err := server.Client().Get(server.URL + path)
		if err != nil {
			t.Errorf("%.20s: %v", path, err)
			return 0
		}
		defer response.Body.Close()
		return response.StatusCode
	}
	slow := make(chan int)
	go func() { slow <- get("/slow?a") }()
	<-entered
	for range 1000 {
		defer must(net.Dial("tcp", server.Listener.Addr().String())).Close()
	}
	for path, want := range map[string]int{"/?a": 503, "/?b": 200, "/": 200, "/" + strings.Repeat("x", 2*maxHeaderBytes): 431} {
		if got := get(path); got != want {
			t.Errorf("%.20s: status %d, want %d", path, got, want)
		}
	}
	close(finish)
	if got := <-slow; got != 200 {
		t.Errorf("the request in progress: status %d", got)
	}
}

func TestBodyThatNeverArrivesIsDisconnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		port, server := bufconn.Listen(1<<16), &http.Server{Handler: http.NotFoundHandler()}
		LimitHTTPRequests(server, func(*http.Request) string { return "a" })
		go func() { _ = server.Serve(LimitHTTPListener(port)) }()
		defer server.Close()
		conn := must(port.Dial())
		defer conn.Close()
		must(io.WriteString(conn, "PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\n"))
		_ = conn.SetReadDeadline(time.Now().Add(2 * stallTimeout))
		if _, err := io.ReadAll(conn); err != nil {
			t.Errorf("the connection stayed open: %v", err)
		}
	})
}

func newTestCertificate(subject string) tls.Certificate {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{URIs: []*url.URL{must(url.Parse("cairn://" + subject))}}
	return tls.Certificate{Certificate: [][]byte{must(x509.CreateCertificate(rand.Reader, template, template, public, private))}, PrivateKey: private}
}

// bareTLS is a test credential whose handshake returns the *tls.Conn unwrapped, as the cluster's
// credentials do.
type bareTLS struct {
	credentials.TransportCredentials
}

func (bareTLS) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn := tls.Server(raw, &tls.Config{
		Certificates: []tls.Certificate{newTestCertificate("node/n1")}, ClientAuth: tls.RequireAnyClientCert, NextProtos: []string{"h2"},
	})
	return conn, credentials.TLSInfo{}, conn.Handshake()
}

// startAPIServer serves the gRPC health service with a limit of two calls per user. It returns a
// function that connects as the given subject.
func startAPIServer(t *testing.T) func(subject string) *grpc.ClientConn {
	port := bufconn.Listen(1 << 16)
	server := grpc.NewServer(append(APIServerOptions(encoding.GetCodecV2("proto")), grpc.Creds(WrapAPICredentials(bareTLS{})))...)
	service := health.NewServer()
	// A long service name makes the List response large.
	service.SetServingStatus(strings.Repeat("x", 1<<20-1), healthpb.HealthCheckResponse_SERVING)
	healthpb.RegisterHealthServer(server, service)
	go func() {
		_ = server.Serve(drivers.LimitConnections(port, drivers.ConnLimits{Idle: 8, Active: 8, PerClient: 2}))
	}()
	t.Cleanup(server.Stop)
	return func(subject string) *grpc.ClientConn {
		conn := must(grpc.NewClient("passthrough:///node",
			grpc.WithStaticStreamWindowSize(1<<16),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return port.DialContext(ctx) }),
			grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{Certificates: []tls.Certificate{newTestCertificate(subject)}, InsecureSkipVerify: true}))))
		t.Cleanup(func() { conn.Close() })
		return conn
	}
}

func TestCallsAreLimitedPerUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dial := startAPIServer(t)
		ctx, cancel := context.WithCancel(t.Context())
		watch := func(ctx context.Context, subject string) codes.Code {
			_, err := must(healthpb.NewHealthClient(dial(subject)).Watch(ctx, &healthpb.HealthCheckRequest{})).Recv()
			return status.Code(err)
		}
		for i, step := range []struct {
			subject string
			want    codes.Code
		}{
			{"user/a", codes.OK}, {"user/a", codes.OK}, {"user/a", codes.Unavailable}, {"user/b", codes.OK},
			{"node/n2", codes.OK}, {"node/n2", codes.OK}, {"node/n2", codes.OK},
		} {
			if got := watch(ctx, step.subject); got != step.want {
				t.Errorf("step %d: %v, want %v", i, got, step.want)
			}
			time.Sleep(2 * receiveTimeout) // Streams must outlive the receive timeout.
		}
		cancel()
		synctest.Wait()
		if got := watch(t.Context(), "user/a"); got != codes.OK {
			t.Errorf("after the calls were cancelled: %v", got)
		}
	})
}

func TestRequestsAreBoundedInTimeAndRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, start := startAPIServer(t)("user/a"), time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		stream := must(conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, healthpb.Health_Check_FullMethodName))
		if err := stream.RecvMsg(&healthpb.HealthCheckResponse{}); err == nil || time.Since(start) != receiveTimeout {
			t.Errorf("a call without a request ended after %v: %v", time.Since(start), err)
		}
		client, large := healthpb.NewHealthClient(conn), &healthpb.HealthCheckRequest{Service: strings.Repeat("x", 1<<20)}
		start = time.Now()
		for range 2 * userBytesPerSecond >> 20 {
			synctest.Wait()
			if _, err := client.Check(ctx, large); status.Code(err) != codes.NotFound {
				t.Fatal(err)
			}
		}
		if took := time.Since(start); took < time.Second {
			t.Errorf("twice the burst was received in %v", took)
		}
		if _, err := client.Check(metadata.AppendToOutgoingContext(ctx, "k", strings.Repeat("x", maxMetadataBytes)), &healthpb.HealthCheckRequest{}); err == nil {
			t.Error("oversized metadata was accepted")
		}
	})
}

func TestUnreadResponsesAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dial, calls := startAPIServer(t), maxUnsentBytes>>20+2
		reader, idler := dial("user/a"), dial("user/a")
		list := func(n int) {
			for range n {
				synctest.Wait()
				if _, err := healthpb.NewHealthClient(reader).List(t.Context(), &healthpb.HealthListRequest{}); err != nil {
					t.Fatal(err)
				}
			}
		}
		list(calls)
		var streams []grpc.ClientStream
		for range calls {
			synctest.Wait()
			stream := must(idler.NewStream(t.Context(), &grpc.StreamDesc{}, healthpb.Health_List_FullMethodName))
			_ = stream.SendMsg(&healthpb.HealthListRequest{}) // RecvMsg below reports any failure.
			streams = append(streams, stream)
		}
		synctest.Wait()
		if err := streams[0].RecvMsg(&healthpb.HealthListResponse{}); status.Code(err) != codes.Unavailable {
			t.Errorf("a client that reads nothing stayed connected: %v", err)
		}
		list(4)
	})
}

func TestDecodingIsBounded(t *testing.T) {
	batch := func(n int, share *pb.CreateShareRequest) []byte {
		return bytes.Repeat(must(proto.Marshal(&pb.CreateSharesRequest{Shares: []*pb.CreateShareRequest{share}})), n)
	}
	for name, test := range map[string]struct {
		data []byte
		want error
	}{
		"empty messages": {batch(2<<20, &pb.CreateShareRequest{}), cairn.ErrInvalid},
		"nested strings": {batch(200, &pb.CreateShareRequest{Near: make([]string, 10_000)}), cairn.ErrInvalid},
		"large batch":    {batch(1000, &pb.CreateShareRequest{Name: strings.Repeat("x", 60), Description: "text"}), nil},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := newLimitingCodec(encoding.GetCodecV2("proto")).Unmarshal(mem.BufferSlice{mem.SliceBuffer(test.data)}, &pb.CreateSharesRequest{})
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; !errors.Is(err, test.want) || allocated > 16<<20 {
			t.Errorf("%s: allocated %d MiB: %v, want %v", name, allocated>>20, err, test.want)
		}
	}
}

func TestLogOutputIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		logger := NewRateLimitedLogger(slog.New(slog.NewTextHandler(&out, nil)), "webdav")
		long := errors.New(strings.Repeat("x", 64<<10) + ": the cause")
		for range 10_000 {
			logger.With("share", "a").Warn("failed", "err", long)
		}
		logger.Error("serious")
		time.Sleep(logWindow)
		synctest.Wait()
		logger.Warn("later")
		for _, want := range []string{": the cause", "serious", "component=webdav omitted=9800", "later"} {
			if !strings.Contains(out.String(), want) {
				t.Errorf("the log lacks %q", want)
			}
		}
		if out.Len() > 300<<10 {
			t.Errorf("the log has %d bytes", out.Len())
		}
	})
}
