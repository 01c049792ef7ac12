package browser

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
)

// readPackageFile returns a file of an npm package in tools/console, which it installs if necessary.
func readPackageFile(t *testing.T, name string) []byte {
	t.Helper()
	const modules = "tools/console/node_modules"
	if out, err := exec.CommandContext(t.Context(), "make", "-C", "../..", modules).CombinedOutput(); err != nil {
		t.Fatalf("make %s (needs npm): %v: %s", modules, err, out)
	}
	data, err := os.ReadFile(filepath.Join("../..", modules, name))
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func TestChartLibraryIsUnchanged(t *testing.T) {
	findChromium(t) // Machines that cannot test the console need no npm.
	for _, name := range []string{"dist/uPlot.esm.js", "dist/uPlot.min.css", "LICENSE"} {
		embedded, err := os.ReadFile("../../console/web/uplot/" + filepath.Base(name))
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(embedded, readPackageFile(t, "uplot/"+name)) {
			t.Errorf("console/web/uplot differs from the package: copy tools/console/node_modules/uplot/%s", name)
		}
	}
}

// findViolations runs axe-core, and returns one line for each serious or critical finding.
const findViolations = `axe.run({ resultTypes: ['violations'], preload: false }).then(result => result.violations
	.filter(found => ['serious', 'critical'].includes(found.impact))
	.flatMap(found => found.nodes.map(node => found.id + ': ' + node.html + ': ' + node.failureSummary)).join('\n'))`

// checkAppearance checks the current page with axe-core in both color schemes, and checks that it
// fits the width of a phone. It saves a screenshot of each.
func (p *page) checkAppearance(name string) {
	p.t.Helper()
	if runActionForResult(p, chromedp.Evaluate[bool]("!window.axe")) {
		runActionForResult(p, chromedp.Evaluate[bool](string(readPackageFile(p.t, "axe-core/axe.min.js"))+";true"))
	}
	for _, scheme := range []string{"dark", "light"} {
		p.setColorScheme(scheme)
		// Colors are measured after their transitions.
		runActionForResult(p, chromedp.Evaluate[bool]("Promise.allSettled(document.getAnimations().map(one => one.finished)).then(() => true)", chromedp.EvalAwaitPromise))
		if found := runActionForResult(p, chromedp.Evaluate[string](findViolations, chromedp.EvalAwaitPromise)); found != "" {
			p.t.Errorf("page %s, %s: %s", name, scheme, found)
		}
		p.saveScreenshot(name + "-" + scheme)
	}
	const phoneWidth = 390
	p.setWindowSize(phoneWidth, 844)
	if width := runActionForResult(p, chromedp.Evaluate[int]("document.documentElement.scrollWidth")); width > phoneWidth {
		p.t.Errorf("page %s: is %d pixels wide on a phone of %d", name, width, phoneWidth)
	}
	p.saveScreenshot(name + "-phone")
	p.setWindowSize(1360, 1100)
}

func (p *page) setWindowSize(width, height int64) {
	p.t.Helper()
	size := emulation.SetDeviceMetricsOverrideParams{Width: width, Height: height, DeviceScaleFactor: 1}
	if _, err := chromedp.Call(p.ctx, emulation.SetDeviceMetricsOverride, size); err != nil {
		p.t.Fatal(err)
	}
}

// testGraphShowsHoverValue points at the newest sample of the first graph on the overview.
func (s *consoleFixture) testGraphShowsHoverValue() {
	s.goToPage("cluster")
	s.awaitText(".chart", "Used", "now of 30GiB")
	const hover = `(area => (box => area.dispatchEvent(new MouseEvent('mousemove', { clientX: box.right - 2, clientY: box.top + 9 })))
		(area.getBoundingClientRect()))(document.querySelector('.u-over'))`
	s.awaitScript(fmt.Sprintf(`(%s, /\dB|iB/.test(document.querySelector('.u-legend').innerText))`, hover))
}

// checkEveryPage opens each page of the menu. None may show an error. With a suffix for the screenshots,
// it also checks their appearance.
func (s *consoleFixture) checkEveryPage(suffix string) {
	s.t.Helper()
	const read = `[...document.querySelectorAll('#pages a')].map(link => [link.hash.slice(2), link.textContent])`
	for _, link := range runActionForResult(s.page, chromedp.Evaluate[[][]string](read)) {
		s.goToPage(link[0])
		s.awaitScript(fmt.Sprintf(`document.title.startsWith(%q) && (main => Boolean(main.querySelector('tbody tr, .tile')) && !main.innerText.includes('Loading'))
			(document.querySelector('main'))`, link[1]))
		if problem := s.innerText("main [role=alert]"); problem != "" {
			s.t.Errorf("page %s: %s", link[0], problem)
		}
		if suffix != "" {
			s.checkAppearance(link[0] + "-" + suffix)
		}
	}
}
