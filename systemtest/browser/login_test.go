package browser

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"

	"github.com/cairn-storage/cairn/chaos/local"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// loginFixture is a cluster with a provider, and a browser at a node that is not the leader.
type loginFixture struct {
	*consoleFixture
	provider *provider
}

// TestLogin logs in with a password, an API token and at a real OpenID Connect provider.
func TestLogin(t *testing.T) {
	executable := findChromium(t)
	s := &loginFixture{consoleFixture: &consoleFixture{cluster: startCluster(t)}}
	s.page = openBrowser(t, executable)
	s.allowConsoleErrors("status of 401")
	var redirectURLs []string
	for _, server := range s.cluster.Servers() {
		redirectURLs = append(redirectURLs, "https://"+server.HTTPAddress()+"/console/")
	}
	s.provider = startProvider(t, redirectURLs)
	s.configureProvider()

	s.testPassword()
	s.testAPIToken()
	s.testRolesFromGroups()
	s.testRejectedProviderLogins()
	s.testRejectedScopes()
	s.testProviderOutage()
}

func (s *loginFixture) configureProvider() {
	section := fmt.Sprintf(`[oidc]
name = "Glewlwyd"
issuer = %q
client_id = "cairn"
client_secret_file = %q
ca = %q
username_claim = "name"
roles = [
  {group = "storage", role = "admin"},
  {group = "shop", role = "member", project = "shop"},
  {group = "shop", role = "reader", project = "default"},
]
`, s.provider.issuer(), filepath.Join(s.provider.dir, "client.secret"), filepath.Join(s.provider.dir, "cert.pem"))
	for _, server := range s.cluster.Servers() {
		text, err := os.ReadFile(server.File)
		s.mustSucceed(err)
		s.mustSucceed(os.WriteFile(server.File, append(text, section...), 0o600))
		s.restart(server)
	}
	leader, err := s.cluster.Leader(s.t.Context())
	s.mustSucceed(err)
	for _, server := range s.cluster.Servers() {
		if server != leader {
			s.node = server
		}
	}
}

func (s *loginFixture) restart(server *local.Server) {
	s.t.Helper()
	s.mustSucceed(server.Stop(s.t.Context()))
	s.mustSucceed(s.cluster.Revive(s.t.Context(), server))
}

// evaluate runs the body of an asynchronous function in the page. It can use args.
func (s *consoleFixture) evaluate(body string, args ...any) string {
	s.t.Helper()
	encoded, err := json.Marshal(args)
	s.mustSucceed(err)
	script := fmt.Sprintf("(async args => { %s })(%s).then(String)", body, encoded)
	return runActionForResult(s.page, chromedp.Evaluate[string](script, func(p *runtime.EvaluateParams) { p.AwaitPromise = new(true) }))
}

// expectResponse sends a request from the page, and checks that the response has all the parts.
func (s *loginFixture) expectResponse(method, path string, body any, parts ...string) {
	s.t.Helper()
	got := s.evaluate("return (await fetch(args[1], {method: args[0], body: args[2] && JSON.stringify(args[2])})).text()", method, path, body)
	for _, part := range parts {
		if !strings.Contains(got, part) {
			s.t.Errorf("%s %s %v: got %s, want %s", method, path, body, got, part)
		}
	}
}

func (s *loginFixture) expectCreateShare(project, name, want string) {
	s.t.Helper()
	request := object{"project": project, "name": name, "size": 1 << 20}
	s.expectResponse("POST", "call", object{"call": "ShareService/CreateShare", "request": request}, want)
}

func (s *loginFixture) openLoginPage() {
	s.t.Helper()
	s.openURL(s.nodeURL("/console/"))
	s.expectResponse("DELETE", "session", nil, "{}")
	s.openURL(s.nodeURL("/console/#/volumes"))
	s.awaitText("main", "Log in with Glewlwyd")
}

// submitLogin types into fields, given as pairs of name and text, and presses Enter.
func (s *consoleFixture) submitLogin(pairs ...string) {
	s.t.Helper()
	for i := 0; i < len(pairs); i += 2 {
		s.evaluate("const field = document.querySelector(`[name=${args[0]}]`); field.value = ''; field.focus()", pairs[i])
		s.runActions(chromedp.KeyEvent(pairs[i+1]))
	}
	s.runActions(chromedp.KeyEvent("\r"))
}

func (s *loginFixture) setPassword(user, password string) {
	s.t.Helper()
	file := filepath.Join(s.t.TempDir(), "password")
	s.mustSucceed(os.WriteFile(file, []byte(password+"\n"), 0o600))
	s.runCLI("user", "password", user, "--password-file", file)
}

func (s *loginFixture) logInWithPassword(user, password string) {
	s.t.Helper()
	s.openLoginPage()
	s.submitLogin("user", user, "password", password)
	s.awaitText("#session", user)
}

// awaitLogout waits until the open page has noticed that its session has ended.
func (s *loginFixture) awaitLogout() {
	s.t.Helper()
	s.awaitText("main", "Log in with Glewlwyd")
	s.expectCreateShare("shop", "late", "Unauthorized")
}

// awaitAuditEntry waits for a line in the node's log that matches the expression.
func (s *loginFixture) awaitAuditEntry(expression string) {
	s.t.Helper()
	s.mustSucceed(local.Await(s.t.Context(), "the audit entry "+expression, func(context.Context) (bool, error) {
		log, err := os.ReadFile(s.node.Log)
		return regexp.MustCompile(expression).Match(log), err
	}))
}

func (s *loginFixture) testPassword() {
	s.runCLI("user", "add", "ann")
	s.setPassword("ann", "first secret")
	s.openLoginPage()
	s.submitLogin("user", "ann", "password", "wrong")
	s.awaitText("[role=alert].fault", "the user name or password is wrong")
	s.checkAppearance("login")
	s.submitLogin("password", "first secret")
	s.awaitText("[role=alert].fault", "has no role")

	s.runCLI("user", "grant", "ann", "shop", "member")
	s.runCLI("user", "grant", "ann", "web", "reader")
	s.logInWithPassword("ann", "first secret")
	s.expectResponse("GET", "session", nil, `"user":"ann","role":"member","project":"shop","grants":{"web":"reader"},"method":"password"`)
	s.expectCreateShare("shop", "by-password", `"answer"`)
	s.expectCreateShare("web", "by-password", "PermissionDenied")
	s.setPassword("ann", "second secret")
	s.awaitLogout()

	s.logInWithPassword("ann", "second secret")
	api, err := s.cluster.API()
	s.mustSucceed(err)
	_, err = api.Accounts().UpdateAccount(s.t.Context(), &pb.UpdateAccountRequest{User: "ann", Disabled: new(true)})
	s.mustSucceed(err)
	s.awaitLogout()
}

func (s *loginFixture) testAPIToken() {
	secret := s.runCLI("user", "token", "create", "viewer", "--role", "reader", "--project", "shop")
	s.openLoginPage()
	s.evaluate("document.querySelector('.login summary').click()")
	s.submitLogin("apiToken", secret+"x")
	s.awaitText("[role=alert].fault", "API token: is wrong")
	s.submitLogin("apiToken", secret)
	s.awaitText("#session", "admin")
	s.expectResponse("GET", "session", nil, `"user":"admin","role":"reader","project":"shop","method":"token"`)
	s.expectCreateShare("shop", "by-token", "PermissionDenied")
	s.runCLI("user", "token", "delete", "viewer")
	s.awaitLogout()
}

// openProvider follows the login button to the provider.
func (s *loginFixture) openProvider() {
	s.t.Helper()
	s.openLoginPage()
	s.evaluate("document.getElementById('login-oidc').click()")
	s.awaitNavigation(s.provider.url)
}

// awaitNavigation waits until the browser has loaded a page whose URL has the prefix.
func (s *loginFixture) awaitNavigation(prefix string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, stepTimeout)
	defer cancel()
	s.mustSucceed(local.Await(ctx, prefix, func(context.Context) (bool, error) {
		// Evaluate fails while the browser is between two pages.
		url, err := chromedp.Run(ctx, chromedp.Evaluate[string]("document.readyState === 'complete' ? location.href : ''"))
		return strings.HasPrefix(url, prefix), err
	}))
}

// logInAtProvider does what the provider's login page does. It first replaces the parameter of the
// authorization request with the given name, if any.
func (s *loginFixture) logInAtProvider(user, parameter string) {
	s.t.Helper()
	s.openProvider()
	s.evaluate(`
		const send = async (method, path, body) => {
			const response = await fetch(path, {method, headers: {'Content-Type': 'application/json'}, body: JSON.stringify(body)});
			if (!response.ok) throw new Error(path + ': ' + response.status);
		};
		await send('POST', '/api/auth/', {username: args[0], password: args[1]});
		await send('PUT', '/api/auth/grant/cairn', {scope: 'openid'});
		const next = new URL(new URLSearchParams(location.search).get('callback_url'));
		if (args[2]) next.searchParams.set(args[2], 'A'.repeat(43));
		setTimeout(() => location.assign(next + '&g_continue'));`, user, providerPassword, parameter)
	s.awaitNavigation(s.nodeURL("/console/"))
}

func (s *loginFixture) testRolesFromGroups() {
	// This user has the name of the cluster's administrator, and more groups than fit in a cookie.
	groups := []string{"shop"}
	for i := range 200 {
		groups = append(groups, fmt.Sprintf("cn=department-%d,ou=groups,dc=example,dc=com", i))
	}
	s.provider.addUser("namesake", groups...)
	s.mustSucceed(s.provider.call("PUT", "user/namesake", object{"name": "admin", "enabled": true, "scope": []string{"openid"}, "groups": groups}))
	s.logInAtProvider("namesake", "")
	s.awaitText("#session", "oidc:admin")
	if url := s.evaluate("return location.href"); url != s.nodeURL("/console/#/volumes") {
		s.t.Errorf("the page after the login is %s", url)
	}
	s.expectResponse("GET", "session", nil, `"user":"oidc:admin","role":"reader","project":"default","grants":{"shop":"member"},"method":"oidc"`)
	s.expectCreateShare("shop", "by-oidc", `"answer"`)
	s.expectCreateShare("default", "by-oidc", "PermissionDenied")
	s.awaitAuditEntry(`user=oidc:admin .*call=CreateShare`)
	if events := s.runCLI("events", "--project", "shop", "-o", "json"); !strings.Contains(events, "oidc:admin") {
		s.t.Errorf("no event names the user: %s", events)
	}

	s.provider.addUser("olga", "storage")
	s.logInAtProvider("olga", "")
	s.awaitText("#session", "oidc:olga")
	s.expectResponse("GET", "session", nil, `"user":"oidc:olga","role":"admin","method":"oidc"`)
	s.expectCreateShare("web", "by-oidc", `"answer"`)
	s.awaitAuditEntry(`user=oidc:olga .*call=login`)
}

func (s *loginFixture) testRejectedProviderLogins() {
	s.provider.addUser("guest", "sales", "Storage")
	for _, test := range []struct{ user, replaced, want string }{
		{"guest", "", "guest is in no group that has a role"},
		{"olga", "state", "was not started in this browser"},
		{"olga", "nonce", "did not confirm the login"},
		{"olga", "code_challenge", "did not confirm the login"},
	} {
		s.logInAtProvider(test.user, test.replaced)
		s.awaitText("[role=alert].fault", test.want)
		s.expectCreateShare("shop", "rejected", "Unauthorized")
	}
}

// testRejectedScopes returns from the provider as Keycloak does for a scope that the client lacks.
func (s *loginFixture) testRejectedScopes() {
	s.openProvider()
	state := s.evaluate("return new URL(new URLSearchParams(location.search).get('callback_url')).searchParams.get('state')")
	s.openURL("about:blank")
	s.evaluate("setTimeout(() => location.assign(args[0]))", s.nodeURL("/console/?error=invalid_scope&state="+state))
	s.awaitNavigation(s.provider.url)
}

func (s *loginFixture) testProviderOutage() {
	s.provider.stop()
	s.openURL("about:blank")
	s.restart(s.node)
	s.allowConsoleErrors("status of 503")
	s.openLoginPage()
	s.evaluate("document.getElementById('login-oidc').click()")
	s.awaitText("[role=alert].fault", "cannot reach Glewlwyd")
	s.setPassword("admin", "third secret")
	s.logInWithPassword("admin", "third secret")
}
