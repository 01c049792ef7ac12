package nbd

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	mathrand "math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// These tests run real NBD clients, and pass the export name and secret as users would.

// volumeSize is the size of the volume in tests with real clients.
const volumeSize = 24 << 20

// testServer exports a volume on a Unix socket or a loopback TCP port.
type testServer struct {
	*fixture
	uri          string
	port         int
	certificates string // certificate directory in the layout of libnbd and qemu
}

// transport selects how clients connect to the server.
type transport string

const (
	overUnix transport = "unix"
	overTCP  transport = "tcp"
	overTLS  transport = "tls"
)

func newTestServer(t testing.TB, by transport, programs ...string) *testServer {
	t.Helper()
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install qemu-utils libnbd-bin fio", program)
		}
	}
	s := &testServer{certificates: t.TempDir()}
	network, address := "tcp", "127.0.0.1:0"
	if by == overUnix {
		network, address = "unix", filepath.Join(s.certificates, "nbd.sock")
	}
	listener, err := net.Listen(network, address)
	if err != nil {
		t.Fatal(err)
	}
	s.fixture = newFixture(t, func(c *Config) {
		if at, ok := listener.Addr().(*net.TCPAddr); ok {
			s.port, c.Port = at.Port, at.Port
		}
		if by == overTLS {
			c.Plain, c.TLS = false, createTestCerts(t, s.certificates)
		}
	})
	s.spec.Root, s.spec.Size = s.createFile("large", volumeSize), volumeSize
	s.uri = s.mustExport() + "/" + writer
	switch by {
	case overUnix:
		s.uri = "nbd+unix:///" + testVolume + "/" + writer + "?socket=" + address
	case overTLS:
		s.uri += "?tls-certificates=" + s.certificates
	}
	ended := make(chan error, 1)
	go func() { ended <- s.e.Serve(s.ctx, listener) }()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), testTimeout)
		defer cancel()
		if err := s.e.Unexport(ctx, s.spec.ID); err != nil {
			t.Error(err)
		}
		_ = listener.Close()
		<-ended
	})
	return s
}

// createTestCerts creates a CA with a loopback server certificate and a client certificate. It
// writes them to dir and returns the server's TLS configuration.
func createTestCerts(t testing.TB, dir string) *tls.Config {
	t.Helper()
	authority, authorityKey := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "test"}, NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}, newKey(t)
	write := func(name, kind string, der []byte) {
		if err := os.WriteFile(filepath.Join(dir, name), pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	issue := func(name string, leaf *x509.Certificate, key *ecdsa.PrivateKey) []byte {
		der, err := x509.CreateCertificate(rand.Reader, leaf, authority, key.Public(), authorityKey)
		if err != nil {
			t.Fatal(err)
		}
		write(name+"-cert.pem", "CERTIFICATE", der)
		return der
	}
	root, err := x509.ParseCertificate(issue("ca", authority, authorityKey))
	if err != nil {
		t.Fatal(err)
	}
	leaf := func(name string, use x509.ExtKeyUsage) *x509.Certificate {
		return &x509.Certificate{
			SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(time.Hour),
			KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{use}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		}
	}
	clientKey, serverKey := newKey(t), newKey(t)
	issue("client", leaf("machine", x509.ExtKeyUsageClientAuth), clientKey)
	for name, key := range map[string]*ecdsa.PrivateKey{"client": clientKey, "server": serverKey} {
		der, err := x509.MarshalPKCS8PrivateKey(key)
		if err != nil {
			t.Fatal(err)
		}
		write(name+"-key.pem", "PRIVATE KEY", der)
	}
	clients := x509.NewCertPool()
	clients.AddCert(root)
	return &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{issue("server", leaf("server", x509.ExtKeyUsageServerAuth), serverKey)}, PrivateKey: serverKey}},
		ClientCAs:    clients, ClientAuth: tls.VerifyClientCertIfGiven,
	}
}

func newKey(t testing.TB) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// mustRun runs a client program and returns its output. It fails the test if the program fails.
func (s *testServer) mustRun(name string, args ...string) string {
	s.Helper()
	out, err := s.runProgram(name, args...)
	if err != nil {
		s.Fatal(err)
	}
	return out
}

func (s *testServer) runProgram(name string, args ...string) (string, error) {
	cmd := exec.CommandContext(s.ctx, name, args...)
	cmd.Dir = s.TempDir()
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w: %.1000s", cmd, err, out)
	}
	return string(out), err
}

// createSparseImage creates a file with random data and holes.
func (s *testServer) createSparseImage() (path string, content []byte) {
	s.Helper()
	seed := testseed.Get(s)
	random := mathrand.New(mathrand.NewPCG(seed, 0))
	path, content = s.createFile("image", volumeSize), make([]byte, volumeSize)
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	s.must(err)
	defer file.Close()
	for range 12 {
		at, length := random.IntN(volumeSize/4096-100)*4096, (1+random.IntN(100))*4096
		for i := range length {
			content[at+i] = byte(random.Uint32())
		}
		_, err := file.WriteAt(content[at:at+length], int64(at))
		s.must(err)
	}
	return path, content
}

func (s *testServer) checkVolumeContent(want []byte) {
	s.Helper()
	if got, err := os.ReadFile(s.spec.Root); err != nil || !bytes.Equal(got, want) {
		s.Errorf("the volume's contents differ from what the client wrote (%v)", err)
	}
}

func TestNbdinfoNeedsTLSAndSecret(t *testing.T) {
	s := newTestServer(t, overTLS, "nbdinfo")
	for _, want := range []string{"with TLS", "using structured packets", "can_multi_conn: true", fmt.Sprint("export-size: ", volumeSize)} {
		if out := s.mustRun("nbdinfo", s.uri); !strings.Contains(out, want) {
			t.Errorf("nbdinfo output lacks %q:\n%s", want, out)
		}
	}
	if out := s.mustRun("nbdinfo", "--list", strings.Replace(s.uri, testVolume+"/"+writer, "", 1)); strings.Contains(out, "export=") {
		t.Errorf("volumes are listed to a client without a secret:\n%s", out)
	}
	plain := strings.Replace(s.uri, "nbds:", "nbd:", 1)
	if out, err := s.runProgram("nbdinfo", plain[:strings.Index(plain, "?")]); err == nil {
		t.Errorf("a client without TLS was admitted:\n%s", out)
	}

	s.spec.Rules = []cairn.AccessRule{{Kind: cairn.AccessCert, Who: "machine", Level: cairn.AccessRO}}
	s.mustExport()
	if out := s.mustRun("nbdinfo", strings.Replace(s.uri, "/"+writer, "", 1)); !strings.Contains(out, "is_read_only: true") {
		t.Errorf("unexpected nbdinfo output for a client with a certificate:\n%s", out)
	}
}

func TestNbdcopyRoundTrip(t *testing.T) {
	for _, by := range []transport{overUnix, overTLS} {
		t.Run(string(by), func(t *testing.T) {
			s := newTestServer(t, by, "nbdcopy")
			image, content := s.createSparseImage()
			s.mustRun("nbdcopy", "--connections=4", "--flush", image, s.uri)
			s.checkVolumeContent(content)
			back := filepath.Join(t.TempDir(), "back")
			s.mustRun("nbdcopy", "--connections=4", s.uri, back)
			if got, err := os.ReadFile(back); err != nil || !bytes.Equal(got, content) {
				t.Errorf("the data read back differs from the data written (%v)", err)
			}
		})
	}
}

func TestQemuToolsReadAndWriteVolume(t *testing.T) {
	s := newTestServer(t, overTCP, "qemu-img", "qemu-io")
	image, content := s.createSparseImage()
	s.mustRun("qemu-img", "convert", "-n", "-f", "raw", "-O", "raw", "-W", "-m", "8", image, s.uri)
	s.checkVolumeContent(content)
	s.mustRun("qemu-img", "compare", "-f", "raw", "-F", "raw", image, s.uri)
	if got, want := s.mustRun("qemu-img", "map", "--output=json", "-f", "raw", s.uri), s.mustRun("qemu-img", "map", "--output=json", "-f", "raw", s.spec.Root); got != want {
		t.Errorf("allocation map of the volume:\n%s, want that of its file:\n%s", got, want)
	}
	s.mustRun("qemu-io", "-f", "raw", s.uri,
		"-c", "write -P 7 1M 1M", "-c", "write -f -P 8 1000 1000", "-c", "read -P 7 1M 1M", "-c", "read -P 8 1000 1000",
		"-c", "write -z -u 1M 64k", "-c", "write -z 1100k 4k", "-c", "read -P 0 1M 64k", "-c", "read -P 0 1100k 4k", "-c", "discard 1500k 100k", "-c", "flush")
}

// TestQemuReconnectsAfterEpochChange checks that a reconnecting client sees no error when its
// volume fails over, which the test simulates with a new epoch.
func TestQemuReconnectsAfterEpochChange(t *testing.T) {
	s := newTestServer(t, overTCP, "qemu-io")
	cmd := exec.CommandContext(s.ctx, "qemu-io", "--image-opts",
		fmt.Sprintf("driver=raw,file.driver=nbd,file.host=127.0.0.1,file.port=%d,file.export=%s/%s,file.reconnect-delay=15", s.port, testVolume, writer))
	stdin, err := cmd.StdinPipe()
	s.must(err)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	s.must(cmd.Start())
	for i := range 3 {
		_, err := fmt.Fprintf(stdin, "write -P %d %d 512\n", 'a'+i, i*512)
		s.must(err)
		want := strings.Repeat(string(rune('a'+i)), 512)
		for s.readBackingFile(int64(i*512), 512) != want {
			select {
			case <-time.After(time.Millisecond):
			case <-s.ctx.Done():
				t.Fatalf("write %d of qemu-io did not arrive", i)
			}
		}
		s.spec.Epoch++
		s.mustExport()
	}
	s.must(stdin.Close())
	if err := cmd.Wait(); err != nil || strings.Contains(out.String(), "failed") {
		t.Errorf("qemu-io: %v:\n%s", err, out.String())
	}
}

func TestQemuWithTLS(t *testing.T) {
	s := newTestServer(t, overTLS, "qemu-img")
	image, content := s.createSparseImage()
	s.mustRun("qemu-img", "convert", "-n", "-f", "raw", "--object", "tls-creds-x509,id=tls,endpoint=client,dir="+s.certificates, "--target-image-opts", image,
		fmt.Sprintf("driver=raw,file.driver=nbd,file.host=127.0.0.1,file.port=%d,file.export=%s/%s,file.tls-creds=tls", s.port, testVolume, writer))
	s.checkVolumeContent(content)
}

func TestFioVerifiesWrittenData(t *testing.T) {
	s := newTestServer(t, overUnix, "fio")
	if out := s.mustRun("fio", "--enghelp"); !strings.Contains(out, "nbd") {
		t.Skip("needs a fio with the nbd engine: apt-get install fio")
	}
	s.mustRun("fio", "--ioengine=nbd", "--uri="+s.uri, "--verify_state_save=0", "--verify=crc32c", "--verify_fatal=1", "--iodepth=32", "--size=8M", "--fsync=100",
		"--name=small", "--rw=randwrite", "--bs=4k", "--name=mixed", "--offset=8M", "--rw=randrw", "--bsrange=512-256k", "--bs_unaligned=1",
		"--name=long", "--offset=16M", "--rw=write", "--bs=1M")
}
