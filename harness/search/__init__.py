"""The search of `--faults chaos` on real nodes: it remembers what it has tried, and tries the least tried faults first.

memory --planner--> schedule --run--> RunLog --run_record--> RunRecord --memory_file--> memory --coverage--> summary
"""
