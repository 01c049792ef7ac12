package systemtest

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestAppendOnlyRepository follows docs/operations/append-only.md with a REST server.
func TestAppendOnlyRepository(t *testing.T) {
	t.Parallel()
	withStorageServer(t, "rclone", func(t *testing.T, n *networkCluster) {
		vault := n.startRESTServer()
		paths := []string{"rest:https://vault.example:8000/cairn", vault.location, "file login", "file " + vault.files + "/login", "file password", "file " + vault.files + "/password"}
		n.mustSucceed(n.Start(t.Context(), 1))
		add := "repository add vault " + vault.location + " "
		n.expectOutput(add+"--rest-user cairn --rest-password-file "+vault.files+"/password", exitPrecondition, "rejects the login")
		n.expectOutput(add+"--append-only 1h", exitUsage, "from 1d to 3650d")
		n.expectOutput(add+"--append-only 30d --members", exitUsage, "use two repositories")
		n.expectOutput("repository add new "+vault.url+"/new "+vault.loginFlags(), 0, "n1:applied")
		n.expectOutput("repository add new "+vault.url+"/other --relocate", exitPrecondition, "rejects the login")
		n.expectOutput("repository remove new", 0, "")
		n.runCairnLines(n.manualCommands("append-only", "add", append(paths, "30d", "30d --password-file "+vault.files+"/password")...))
		n.expectOutput("export --project *", 0, "append_only: 30d")

		n.putFile(n.createShare("docs", "100MiB"), "file", []byte("good"))
		n.createShare("gone", "100MiB")
		n.runCairnLines("backup create gone --to vault\nbackup schedule docs 1w --keep 1 --to vault")
		n.planStateBackups(vault.files + "/passphrase")
		n.awaitOutput("backup list vault docs", "docs@")
		good := strings.TrimSpace(n.runCLI("backup", "list", "vault", "docs", "-o", "name").stdout)
		// Each group gets two expired backups. The state's also gets a forged one from the future.
		n.runOnVault(vault, `add() { echo | restic backup --stdin --tag "$1" --time "$(date -d "$2" '+%F %T')"; }
			for tags in $(restic snapshots --json | jq -r '.[].tags | map(select(startswith("started=") | not)) | join(",")'); do
				add "$tags" "40 days ago"; add "$tags" "35 days ago"
			done
			add "$tags" "1 year"`)
		n.expectOutput("repository verify vault", 0, "verified")
		n.expectOutput("backup list vault -o name", 0, `^(\w+@\w+\n){6}$`)
		n.expectOutput("share delete gone --now --yes", 0, "")
		n.runOnVault(vault, n.manualCommands("append-only", "expire"))
		n.expectOutput("repository verify vault --read-data", 0, "verified")
		n.expectOutput("backup list vault -o name", 0, `^gone@\w+\n`+good+`\n$`)
		n.awaitOutput("status", "is healthy")
		if left := n.runOnVault(vault, "restic snapshots --json --tag cairn-state | jq length"); left != "2\n" {
			t.Errorf("%q states are left, want the real one and the forged one", left)
		}
		n.runOnVault(vault, `restic forget $(restic snapshots --json --tag share=gone | jq -r '.[].id')`)
		n.expectOutput("repository verify vault", 1, "it has lost gone@")
		n.expectOutput("repository verify vault --accept-loss", 0, "verified")

		// An administrator's login deletes all that it can.
		attack := time.Now().UTC().Format(time.RFC3339Nano)
		n.expectOutput("backup delete vault "+good+" --yes", exitPrecondition, "is append-only")
		n.mustSucceed(os.WriteFile(vault.files+"/stolen", []byte("the intruder's\n"), 0o600))
		n.useRestic(n.Servers()[0], preferNewRestic()) // Restic 0.14 retries each rejection for 45 s.
		n.expectOutput(add+"--append-only off", 0, "")
		n.expectOutput("backup delete vault "+good+" --yes", exitPrecondition, "mark the repository as append-only")
		change := "repository change-password vault --password-file " + vault.files + "/stolen"
		n.expectOutput(change, exitPrecondition, "the old one may still work")
		n.expectOutput(add+"--append-only 1d", 0, "")
		n.expectOutput(change, 0, "changed")
		n.useRestic(n.Servers()[0], "restic")
		n.planStateBackups(vault.files+"/stolen-passphrase", "--new-passphrase")
		n.expectOutput("backup create docs --to vault", 0, "")
		n.runCairnLines("share delete docs --now --yes\ncluster backup-schedule never")
		n.awaitOutput("repository remove vault", "removed")

		// The owner's password has survived. The server's login can still add files that restic rejects.
		n.runOnVault(vault, `restic check; cd "$RESTIC_REPOSITORY"
			for kind in keys locks snapshots index data/00; do
				mkdir -p $kind
				for i in $(seq 25); do echo junk >$kind/$(printf %064d $i); done
			done`)

		n.runOnVault(vault, n.manualCommands("append-only", "clean", "2026-12-22T08:00:00Z", attack))
		n.runOnVault(vault, "if restic snapshots --password-file "+vault.files+"/stolen; then exit 1; fi")
		n.runCairnLines(n.manualCommands("append-only", "recover", append(paths, "docs@4bba301e", good)...))
		n.expectRestoredFile("good")
		n.expectOutput("backup list vault -o name", 0, "^"+good+`\n$`)
		n.planStateBackups(vault.files+"/new", "--new-passphrase")
		n.awaitOutput("status", "is healthy")

		// The states from before the attack still open with the owner's passphrase.
		n.runOnVault(vault, `restic forget $(restic snapshots --json --tag cairn-state | jq -r 'max_by(.time).id')`)
		server := n.Servers()[0]
		n.mustSucceed(errors.Join(server.Kill(), os.RemoveAll(server.DataDir())))
		restore := func(passphrase string) (string, error) {
			return runProgram(t.Context(), binary, strings.Fields(fmt.Sprintf("cluster restore %s %s --config %s --dry-run --password-file %s/password --passphrase-file %[4]s/%s",
				vault.location, vault.loginFlags(), server.File, vault.files, passphrase))...)
		}
		advice, err := restore("passphrase")
		_, older, _ := strings.Cut(advice, "add: ")
		if err == nil || older == "" {
			t.Fatalf("with the old passphrase: %s, %v", advice, err)
		}
		for _, passphrase := range []string{"new", "passphrase " + older} {
			_, err := restore(passphrase)
			n.mustSucceed(err)
		}
	})
}

// planStateBackups saves the state in the repository vault, and its passphrase in a file.
func (n *networkCluster) planStateBackups(file string, flags ...string) {
	var planned cairnv1.PlanStateBackupsResponse
	n.mustRun(&planned, append(strings.Fields("cluster backup-schedule 1w --keep 1 --to vault"), flags...)...)
	n.mustSucceed(os.WriteFile(file, []byte(planned.GetPassphrase()), 0o600))
}

func (n *networkCluster) expectRestoredFile(want string) {
	var restored cairnv1.Share
	n.mustRun(&restored, "share", "show", "docs2")
	if got := n.getFile(n.grantAccessAndConnect(&restored), "file"); string(got) != want {
		n.t.Errorf("the restored file has %q, want %q", got, want)
	}
}

// TestBucketWithObjectLock follows docs/operations/append-only.md with an S3 server.
func TestBucketWithObjectLock(t *testing.T) {
	t.Parallel()
	withStorageServer(t, "weed", func(t *testing.T, n *networkCluster) {
		n.mustSucceed(syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, ""))
		storage := n.startS3()
		request := func(method, path string, args ...string) (string, error) {
			return runProgram(t.Context(), "curl", append(args, "--noproxy", "*", "-sS", "--fail-with-body", "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", "ID:"+s3Secret,
				"-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-H", "Content-Type: application/xml", "-X", method, s3Endpoint+"/bucket"+path)...)
		}
		_, err := request("PUT", "", "-H", "x-amz-bucket-object-lock-enabled: true")
		n.mustSucceed(err)
		_, err = request("PUT", "?object-lock=", "-d", "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>"+
			"<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention></Rule></ObjectLockConfiguration>")
		n.mustSucceed(err)
		rclone := func(script string) {
			_, err := runProgram(t.Context(), "env", "-u", "AWS_CA_BUNDLE", "RCLONE_CONFIG=/dev/null", "sh", "-ec", script)
			n.mustSucceed(err)
		}
		bucket := "'" + storage.rclone + "'"
		rclone("rclone copy --s3-no-check-bucket ../backup/testdata/repository " + bucket) // Its key is cheap to derive.
		n.mustSucceed(os.WriteFile("/mnt/password", []byte("secret\n"), 0o600))
		n.mustSucceed(os.WriteFile("/mnt/stolen", []byte("the intruder's\n"), 0o600))
		n.mustSucceed(n.Start(t.Context(), 1))
		n.putFile(n.createShare("docs", "100MiB"), "file", []byte("good"))
		n.runCairnLines("repository add far " + storage.arguments + " --password-file /mnt/password\nbackup create docs --to far")
		before := time.Now().Truncate(time.Second).Add(time.Second) // S3 has whole seconds.
		n.expectOutput("repository verify far", 0, "verified")
		n.awaitOutput("status", "is healthy")
		<-time.After(time.Until(before.Add(time.Second)))

		n.runCairnLines("backup delete far docs --yes\nrepository change-password far --password-file /mnt/stolen\nshare delete docs --now --yes\nrepository remove far")
		n.expectOutput("repository add far "+storage.arguments+" --password-file /mnt/password", exitPrecondition, "another password")
		versions, err := request("GET", "?prefix=snapshots&versions=")
		version := regexp.MustCompile(`<Version><Key>([^<]+)</Key><VersionId>(\w+)`).FindStringSubmatch(versions)
		if version == nil {
			t.Fatalf("the deleted backup has no version: %s, %v", versions, err)
		}
		if _, err := request("DELETE", "/"+version[1]+"?versionId="+version[2]); !strings.Contains(fmt.Sprint(err), "AccessDenied") {
			t.Errorf("deletion of a locked version: %v", err)
		}

		copyLine, rest, _ := strings.Cut(n.manualCommands("append-only", "versions", "2026-12-22T08:00:00Z", before.UTC().Format(time.RFC3339), "vault:bucket", bucket, "file password", "file /mnt/password"), "\n")
		rclone(copyLine)
		n.runCairnLines(rest)
		n.expectRestoredFile("good")
	})
}
