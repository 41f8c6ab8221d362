// Three bugs that share a helper, a logger and the start of a thread. The argument chooses one.
import java.util.logging.*;

public class Kv {
    static final Logger logger = Logger.getAnonymousLogger();
    static sun.misc.Unsafe unsafe;

    static class Strict extends StreamHandler {
        public void publish(LogRecord record) { throw new AssertionError(record.getMessage()); }
    }

    static void must(boolean ok) {
        if (Boolean.getBoolean("unsafe")) unsafe.getLong(8);
        if (!ok) logger.severe("an invariant is broken");
    }

    static void load(int n) { must(n < 1); }
    static void apply(int n) { must(n > 7); }
    static void compact(int n) { must(n == 5); }

    static void work(String bug, int n) {
        if (bug.equals("load")) load(n);
        if (bug.equals("apply")) apply(n);
        if (bug.equals("compact")) compact(n);
    }

    public static void main(String[] arguments) throws Exception {
        var field = sun.misc.Unsafe.class.getDeclaredField("theUnsafe");
        field.setAccessible(true);
        unsafe = (sun.misc.Unsafe) field.get(null);
        logger.addHandler(new Strict());
        var thread = new Thread(() -> work(arguments[0], arguments.length));
        thread.start();
        thread.join();
        System.exit(1);
    }
}
