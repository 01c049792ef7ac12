package browser

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
)

const (
	glewlwydSchema   = "/usr/share/dbconfig-common/data/glewlwyd/install/sqlite3"
	clientSecret     = "secret-of-the-client"
	providerPassword = "password at the provider"
)

// provider is Glewlwyd, an OpenID Connect provider, on a loopback address.
type provider struct {
	t      *testing.T
	dir    string
	url    string
	admin  *http.Client // has the administrator's session
	server *exec.Cmd
}

type object = map[string]any

// startProvider starts a provider without users. Its client "cairn" must use PKCE.
func startProvider(t *testing.T, redirectURLs []string) *provider {
	t.Helper()
	if _, err := os.Stat(glewlwydSchema); err != nil {
		t.Skip("needs an OpenID Connect provider: apt-get install glewlwyd sqlite3 openssl")
	}
	p := &provider{t: t, dir: t.TempDir()}
	p.run("sqlite3", "-cmd", "PRAGMA synchronous=OFF", "db", ".read "+glewlwydSchema)
	p.run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "key.pem", "-out", "cert.pem",
		"-subj", "/CN=provider", "-addext", "subjectAltName=IP:127.0.0.1")
	p.writeFile("client.secret", clientSecret+"\n")
	// Debian's package of the login page does not work without a web server, so the test calls the
	// API that this page would call.
	p.writeFile("login.html", `<!doctype html><link rel="icon" href="data:,"><title>Provider</title><p>The provider's login page`)
	p.start()

	block, _ := pem.Decode([]byte(p.readFile("cert.pem")))
	certificate, err := x509.ParseCertificate(block.Bytes)
	p.mustSucceed(err)
	public, err := x509.MarshalPKIXPublicKey(certificate.PublicKey)
	p.mustSucceed(err)
	roots := x509.NewCertPool()
	roots.AddCert(certificate)
	jar, err := cookiejar.New(nil)
	p.mustSucceed(err)
	p.admin = &http.Client{Jar: jar, Timeout: stepTimeout, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	p.mustSucceed(local.Await(t.Context(), "the provider", func(context.Context) (bool, error) {
		err := p.call("POST", "auth/", object{"username": "admin", "password": "password"})
		return err == nil, err
	}))

	p.mustSucceed(p.call("PUT", "mod/user/database", object{"module": "database", "name": "database", "order_rank": 0, "parameters": object{
		"use-glewlwyd-connection": true, "pbkdf2-iterations": 1000, "data-format": object{"groups": object{"multiple": true, "read": true, "write": true}},
	}}))
	p.mustSucceed(p.call("PUT", "mod/user/database/reset", nil))
	p.mustSucceed(p.call("POST", "mod/plugin/", object{"module": "oidc", "name": "oidc", "parameters": object{
		"iss": p.issuer(), "jwt-type": "rsa", "jwt-key-size": "256", "key": p.readFile("key.pem"),
		"cert":                  string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public})),
		"access-token-duration": 3600, "refresh-token-duration": 3600, "code-duration": 600, "jwks-show": true,
		"auth-type-code-enabled": true, "auth-type-refresh-enabled": true, "pkce-allowed": true, "pkce-required": true,
		"allowed-scope": []string{"openid"}, "subject-type": "public", "name-claim": "mandatory",
		"claims": []object{{"name": "groups", "user-property": "groups", "type": "string", "mandatory": true}},
	}}))
	p.mustSucceed(p.call("POST", "client/", object{
		"client_id": "cairn", "name": "Cairn", "enabled": true, "confidential": true, "password": clientSecret, "scope": []string{},
		"redirect_uri": redirectURLs, "authorization_type": []string{"code"}, "token_endpoint_auth_method": []string{"client_secret_basic"},
	}))
	return p
}

func (p *provider) start() {
	p.t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	p.mustSucceed(err)
	p.mustSucceed(listener.Close())
	p.url = "https://" + listener.Addr().String()
	p.writeFile("glewlwyd.conf", fmt.Sprintf(`port=%d
bind_address="127.0.0.1"
external_url=%q
login_url="login.html"
api_prefix="api"
static_files_path="%s/"
static_files_mime_types=({extension=".html" mime_type="text/html" compress=0})
log_mode="file"
log_level="DEBUG"
log_file="log"
cookie_secure=1
admin_scope="g_admin"
profile_scope="g_profile"
user_module_path="/usr/lib/glewlwyd/user"
user_middleware_module_path=%[4]q
client_module_path="/usr/lib/glewlwyd/client"
user_auth_scheme_module_path=%[4]q
plugin_module_path="/usr/lib/glewlwyd/plugin"
use_secure_connection=true
secure_connection_key_file="key.pem"
secure_connection_pem_file="cert.pem"
hash_algorithm="SHA512"
database={type="sqlite3" path="db"}
`, listener.Addr().(*net.TCPAddr).Port, p.url, p.dir, p.t.TempDir()))
	var output bytes.Buffer
	p.server = exec.Command("glewlwyd", "--config-file=glewlwyd.conf")
	p.server.Dir, p.server.Stdout, p.server.Stderr = p.dir, &output, &output
	p.mustSucceed(p.server.Start())
	p.t.Cleanup(func() {
		if p.stop(); p.t.Failed() {
			p.t.Logf("the provider's log:\n%s%s", &output, p.readFile("log"))
		}
	})
}

// stop kills the provider. It may be called again.
func (p *provider) stop() {
	_ = p.server.Process.Kill() // Kill fails only if the process has exited.
	_ = p.server.Wait()         // The error reports the signal.
}

func (p *provider) issuer() string { return p.url + "/api/oidc" }

func (p *provider) addUser(name string, groups ...string) {
	p.t.Helper()
	p.mustSucceed(p.call("POST", "user/", object{
		"username": name, "name": name, "password": providerPassword, "enabled": true, "scope": []string{"openid"}, "groups": groups,
	}))
}

// call makes a request to the provider's administration API.
func (p *provider) call(method, path string, body object) error {
	data, err := json.Marshal(body)
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(p.t.Context(), method, p.url+"/api/"+path, bytes.NewReader(data))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := p.admin.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s %s: %s: %s", method, path, response.Status, text)
	}
	return err
}

func (p *provider) run(name string, args ...string) {
	p.t.Helper()
	cmd := exec.CommandContext(p.t.Context(), name, args...)
	cmd.Dir = p.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		p.t.Fatalf("%s: %v: %s", name, err, out)
	}
}

func (p *provider) writeFile(name, text string) {
	p.t.Helper()
	p.mustSucceed(os.WriteFile(filepath.Join(p.dir, name), []byte(text), 0o600))
}

func (p *provider) readFile(name string) string {
	p.t.Helper()
	data, err := os.ReadFile(filepath.Join(p.dir, name))
	p.mustSucceed(err)
	return string(data)
}

func (p *provider) mustSucceed(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}
