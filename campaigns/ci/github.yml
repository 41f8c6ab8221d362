# Runs a nightly campaign in your store's repository. Copy this file to .github/workflows/splitbrain.yml, and change the
# lines marked EDIT. Failures become annotations, the campaign's summary becomes the job's, and the results an artifact.
name: Splitbrain
on:
  schedule:
    - cron: "0 20 * * *"
  workflow_dispatch:

permissions:
  contents: read
  actions: read # for the artifacts of earlier nights

jobs:
  campaign:
    runs-on: ubuntu-latest
    # GitHub ends a job after six hours. Keep the campaign's `time` at "5h" or less, to leave time for the results.
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # for bisections, and for builds such as git:HEAD~1
      - uses: actions/checkout@v6
        with:
          repository: OWNER/splitbrain # EDIT: where you get Splitbrain from; add `ref` to pin a revision
          path: .splitbrain
      # A build with files that git neither tracks nor ignores has no commit of its own, and cannot be bisected.
      - name: Let git ignore Splitbrain
        run: printf '/.splitbrain/\n/results/\n' >> .git/info/exclude
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"

      # Ubuntu restricts user namespaces since 24.04. Without them there are no power cuts, disk faults or packet faults.
      - name: Allow user namespaces, and the inspection of containers
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0 kernel.yama.ptrace_scope=0

      # EDIT: build or install your store here. Git must ignore what this writes.

      # With the findings of earlier nights, the summary shows since when a failure exists, and which were not seen.
      # The bisections, the rechecks and the search continue where they stopped.
      - uses: actions/cache/restore@v5
        id: history
        with:
          path: |
            results/*-20*Z*/findings.json
            results/*-20*Z*/bisections.json
            results/*-20*Z*/bisected/*.json
            results/*+failures/*.json
            results/.search/*.json
          key: splitbrain-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: splitbrain-
      # GitHub evicts a cache after seven days without use, or earlier if the repository's caches exceed their limit.
      - name: Restore the same files from the last artifact
        if: steps.history.outputs.cache-matched-key == ''
        continue-on-error: true
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          for night in $(gh run list --workflow "$GITHUB_WORKFLOW" --event schedule --json databaseId --jq '.[].databaseId'); do
            gh run download "$night" --name splitbrain --dir "$RUNNER_TEMP" || continue
            tar -tzf "$RUNNER_TEMP/results.tar.gz" |
              grep -E '^results/([^/]+/(findings|bisections|bisected/[^/]+)|(\.search|[^/]+\+failures)/[^/]+)\.json$' |
              tar -xzf "$RUNNER_TEMP/results.tar.gz" --files-from -
            break
          done

      # A cancelled job signals only its shell. With `exec`, the campaign stops and writes its summary.
      - name: Run the campaign
        run: exec .splitbrain/splitbrain campaign nightly.toml --github # EDIT: your campaign's file

      - uses: actions/cache/save@v5
        if: always()
        with:
          path: |
            results/*-20*Z*/findings.json
            results/*-20*Z*/bisections.json
            results/*-20*Z*/bisected/*.json
            results/*+failures/*.json
            results/.search/*.json
          key: splitbrain-${{ github.run_id }}-${{ github.run_attempt }}
      - name: Pack the results # An artifact cannot have file names with a colon.
        if: always()
        run: tar -czf results.tar.gz results
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: splitbrain
          path: results.tar.gz
