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

// Real clients, with the name and the secret in the forms that their users write.

// volumeSize is that of the volume that real clients use.
const volumeSize = 24 << 20

// served is a volume behind a socket: a Unix socket, or with TLS a port of this machine.
type served struct {
	*fixture
	uri          string
	port         int
	certificates string // a directory as libnbd and qemu read it
}

// way is how clients reach the server.
type way string

const (
	overUnix way = "unix"
	overTCP  way = "tcp"
	overTLS  way = "tls"
)

func serveClients(t testing.TB, by way, programs ...string) *served {
	t.Helper()
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install qemu-utils libnbd-bin fio", program)
		}
	}
	s := &served{certificates: t.TempDir()}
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
			c.Plain, c.TLS = false, certify(t, s.certificates)
		}
	})
	s.spec.Root, s.spec.Size = s.file("large", volumeSize), volumeSize
	s.uri = s.export() + "/" + writer
	switch by {
	case overUnix:
		s.uri = "nbd+unix:///" + testVolume + "/" + writer + "?socket=" + address
	case overTLS:
		s.uri += "?tls-certificates=" + s.certificates
	}
	ended := make(chan error, 1)
	go func() { ended <- s.e.Serve(s.ctx, listener) }()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), patience)
		defer cancel()
		if err := s.e.Unexport(ctx, s.spec.ID); err != nil {
			t.Error(err)
		}
		_ = listener.Close()
		<-ended
	})
	return s
}

// certify makes an authority, and with it a certificate for this machine and one for a client; their files are in dir.
func certify(t testing.TB, dir string) *tls.Config {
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

// run runs a client and returns what it says. It fails the test if the client does.
func (s *served) run(name string, args ...string) string {
	s.Helper()
	out, err := s.try(name, args...)
	if err != nil {
		s.Fatal(err)
	}
	return out
}

func (s *served) try(name string, args ...string) (string, error) {
	cmd := exec.CommandContext(s.ctx, name, args...)
	cmd.Dir = s.TempDir()
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w: %.1000s", cmd, err, out)
	}
	return string(out), err
}

// image is a file with data and holes.
func (s *served) image() (path string, content []byte) {
	s.Helper()
	seed := testseed.Get(s)
	random := mathrand.New(mathrand.NewPCG(seed, 0))
	path, content = s.file("image", volumeSize), make([]byte, volumeSize)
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

func (s *served) holds(want []byte) {
	s.Helper()
	if got, err := os.ReadFile(s.spec.Root); err != nil || !bytes.Equal(got, want) {
		s.Errorf("the volume does not hold what the client has written (%v)", err)
	}
}

func TestNbdinfo(t *testing.T) {
	s := serveClients(t, overTLS, "nbdinfo")
	for _, want := range []string{"with TLS", "using structured packets", "can_multi_conn: true", fmt.Sprint("export-size: ", volumeSize)} {
		if out := s.run("nbdinfo", s.uri); !strings.Contains(out, want) {
			t.Errorf("nbdinfo does not say %q:\n%s", want, out)
		}
	}
	if out := s.run("nbdinfo", "--list", strings.Replace(s.uri, testVolume+"/"+writer, "", 1)); strings.Contains(out, "export=") {
		t.Errorf("who has no secret is told of volumes:\n%s", out)
	}
	plain := strings.Replace(s.uri, "nbds:", "nbd:", 1)
	if out, err := s.try("nbdinfo", plain[:strings.Index(plain, "?")]); err == nil {
		t.Errorf("a client without TLS was let in:\n%s", out)
	}

	s.spec.Rules = []cairn.AccessRule{{Kind: cairn.AccessCert, Who: "machine", Level: cairn.AccessRO}}
	s.export()
	if out := s.run("nbdinfo", strings.Replace(s.uri, "/"+writer, "", 1)); !strings.Contains(out, "is_read_only: true") {
		t.Errorf("a client with a certificate is told\n%s", out)
	}
}

func TestNbdcopy(t *testing.T) {
	for _, by := range []way{overUnix, overTLS} {
		t.Run(string(by), func(t *testing.T) {
			s := serveClients(t, by, "nbdcopy")
			image, content := s.image()
			s.run("nbdcopy", "--connections=4", "--flush", image, s.uri)
			s.holds(content)
			back := filepath.Join(t.TempDir(), "back")
			s.run("nbdcopy", "--connections=4", s.uri, back)
			if got, err := os.ReadFile(back); err != nil || !bytes.Equal(got, content) {
				t.Errorf("what was copied back is not what was copied there (%v)", err)
			}
		})
	}
}

func TestQemu(t *testing.T) {
	s := serveClients(t, overTCP, "qemu-img", "qemu-io")
	image, content := s.image()
	s.run("qemu-img", "convert", "-n", "-f", "raw", "-O", "raw", "-W", "-m", "8", image, s.uri)
	s.holds(content)
	s.run("qemu-img", "compare", "-f", "raw", "-F", "raw", image, s.uri)
	if got, want := s.run("qemu-img", "map", "--output=json", "-f", "raw", s.uri), s.run("qemu-img", "map", "--output=json", "-f", "raw", s.spec.Root); got != want {
		t.Errorf("the map of the volume is\n%s, that of its file\n%s", got, want)
	}
	s.run("qemu-io", "-f", "raw", s.uri,
		"-c", "write -P 7 1M 1M", "-c", "write -f -P 8 1000 1000", "-c", "read -P 7 1M 1M", "-c", "read -P 8 1000 1000",
		"-c", "write -z -u 1M 64k", "-c", "write -z 1100k 4k", "-c", "read -P 0 1M 64k", "-c", "read -P 0 1100k 4k", "-c", "discard 1500k 100k", "-c", "flush")
}

// TestQemuGoesOn: a client that connects again notices nothing when its volume changes its place, here its epoch.
func TestQemuGoesOn(t *testing.T) {
	s := serveClients(t, overTCP, "qemu-io")
	cmd := exec.CommandContext(s.ctx, "qemu-io", "--image-opts",
		fmt.Sprintf("driver=raw,file.driver=nbd,file.host=127.0.0.1,file.port=%d,file.export=%s/%s,file.reconnect-delay=15", s.port, testVolume, writer))
	orders, err := cmd.StdinPipe()
	s.must(err)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	s.must(cmd.Start())
	for i := range 3 {
		_, err := fmt.Fprintf(orders, "write -P %d %d 512\n", 'a'+i, i*512)
		s.must(err)
		want := strings.Repeat(string(rune('a'+i)), 512)
		for s.stored(int64(i*512), 512) != want {
			select {
			case <-time.After(time.Millisecond):
			case <-s.ctx.Done():
				t.Fatalf("write %d of qemu-io did not arrive", i)
			}
		}
		s.spec.Epoch++
		s.export()
	}
	s.must(orders.Close())
	if err := cmd.Wait(); err != nil || strings.Contains(out.String(), "failed") {
		t.Errorf("qemu-io: %v:\n%s", err, out.String())
	}
}

func TestQemuWithTLS(t *testing.T) {
	s := serveClients(t, overTLS, "qemu-img")
	image, content := s.image()
	s.run("qemu-img", "convert", "-n", "-f", "raw", "--object", "tls-creds-x509,id=tls,endpoint=client,dir="+s.certificates, "--target-image-opts", image,
		fmt.Sprintf("driver=raw,file.driver=nbd,file.host=127.0.0.1,file.port=%d,file.export=%s/%s,file.tls-creds=tls", s.port, testVolume, writer))
	s.holds(content)
}

func TestFio(t *testing.T) {
	s := serveClients(t, overUnix, "fio")
	if out := s.run("fio", "--enghelp"); !strings.Contains(out, "nbd") {
		t.Skip("needs a fio with the nbd engine: apt-get install fio")
	}
	s.run("fio", "--ioengine=nbd", "--uri="+s.uri, "--verify_state_save=0", "--verify=crc32c", "--verify_fatal=1", "--iodepth=32", "--size=8M", "--fsync=100",
		"--name=small", "--rw=randwrite", "--bs=4k", "--name=mixed", "--offset=8M", "--rw=randrw", "--bsrange=512-256k", "--bs_unaligned=1",
		"--name=long", "--offset=16M", "--rw=write", "--bs=1M")
}
